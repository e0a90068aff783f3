"""Start or resume a conversation, combining a chat's or editor's options with the user's settings file."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from zenmesh.client.client import Client
from zenmesh.client.restrictions import with_defaults
from zenmesh.client.settings_file import UserSettings
from zenmesh.coding.conversation.conversation import Conversation
from zenmesh.coding.conversation.offers import Offer
from zenmesh.common.settings import Derived, TaskOptions


@dataclass
class ConversationOptions:
    """The user's options. For a new conversation, `settings` provides defaults for `type` and `options`."""

    directory: Path  # the directory that a new conversation sends
    type: str | None = None
    options: TaskOptions = field(default_factory=TaskOptions)  # has `repo` only if the user specified it
    plan: bool = False
    attach: list[Path] = field(default_factory=list)
    only_words: bool = False  # True if agents of `type` work on their lender's project and accept no files
    settings: UserSettings | None = None
    # Options for the first conversation only, not for those started with /new.
    first: TaskOptions = field(default_factory=TaskOptions)
    start_in: str = ""  # the user's working directory, relative to `directory`

    def __post_init__(self) -> None:
        self._given_type, self._given = self.type, self.options
        types, self.options = with_defaults(self.settings, [self.type] if self.type else [], self._given, None)
        self.type = next(iter(types), None)

    @property
    def resuming(self) -> TaskOptions:
        """The options for resuming a conversation.

        The user's defaults never override the agent, lender or limits that the conversation already has.
        """
        return with_defaults(self.settings, [], self._given, Derived.CHAT)[1]

    def new(self, client: Client, type_: str, offers: Sequence[Offer] = ()) -> Conversation:
        """Return a new conversation with no turns.

        `offers` is used to determine whether the agent accepts the user's files.
        """
        if own := [offer for offer in offers if offer.type == type_]:
            self.only_words = self.options.get("read_only") or all(offer.works_on for offer in own)
        options, self.first = self.options | self.first, {}
        if self.only_words:
            options["history"] = self._given.get("history", False)
        else:
            options["repo"], options["start_in"] = self.directory, self.start_in or None
        if options.get("to"):  # lenders chosen for an imported conversation do not bypass blocks
            options.setdefault("despite_block", ())
        return Conversation(client, type=type_, **options)

    def resumed(self, client: Client, id_: str) -> Conversation:
        """Resume the existing conversation `id_`."""
        return Conversation(client, id_, type=self._given_type, **self.resuming)
