"""The chat's controller: manages the current conversation and the user's options for its next turn."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, cast

from rich.text import Text

from frontends.coding.chat.choice import Choice, Option
from frontends.coding.chat.drawing import BLANK, Marked, note, plain
from frontends.coding.chat.follower import Follower
from frontends.coding.chat.user import ChatUser
from frontends.coding.chat.view import View
from frontends.text.costs import usd_cell
from frontends.text.turns import changes_text, last_turn_text
from wire.text import counted, shortened
from zenmesh import Client, Conversation, Rejected, TaskOptions, UsageError, ZenmeshError
from zenmesh.client.async_client import in_thread
from zenmesh.client.submission import as_list
from zenmesh.coding.conversation import mentions
from zenmesh.coding.conversation.offers import Offer, coding_offers, who_pays
from zenmesh.coding.conversation.opening import ConversationOptions
from zenmesh.coding.conversation.words import UserMessage
from zenmesh.common.directories import user_home
from zenmesh.common.settings import SETTINGS
from zenmesh.files.borrower.switching import Switch, branch_text, current_branch

if TYPE_CHECKING:
    from zenmesh.results import ConversationInfo

LENDER_PROJECT_NOTE = (
    "The agent edits the lender's project, and the lender reviews the changes. None of your files are sent"
)
ONLY_ANSWERS = (
    "The agent answers questions about the lender's project and makes no changes. None of your files are sent"
)
RESUMABLE = 200  # maximum number of conversations in the picker
RECENT = 20  # number of conversations to search for one on the current branch

Opener = Callable[[], Awaitable[bool]] | None  # opens another conversation, and returns False if the user cancels


class _Held(NamedTuple):
    """A message that is on hold until the user chooses which conversation to send it to."""

    question: Choice
    sending: asyncio.Task[None]


class ChatController:
    """Holds the chat's current conversation, and sends the user's messages to it."""

    def __init__(self, view: View, client: Client, options: ConversationOptions) -> None:
        self.view, self.client, self.options = view, client, options
        self.conversation = Conversation(client)
        self.follower = Follower(view, client, self.conversation)
        self.directory: Path | None = None  # the conversation's files, if they are on this machine
        self.pastes: list[str] = []  # all that the user has pasted or dragged in
        self._following: asyncio.Task[None] | None = None
        self._held: _Held | None = None
        self._left_plan_after: str | None = None  # the ID of the turn after which the user left plan mode

    @property
    def plans(self) -> bool:
        """True if the next turn is in plan mode.

        Plan mode lasts until a plan is approved or the user turns it off.
        """
        turn = self.follower.turn
        return self.options.plan or (
            turn is not None and turn.get("plan", False) and turn["id"] != self._left_plan_after
        )

    def switch_plan(self, on: bool) -> None:
        """Turn plan mode on or off for the next turn."""
        self.options.plan = on
        if not on and (turn := self.follower.turn) is not None and turn["ended_ms"]:
            self._left_plan_after = turn["id"]

    def chosen(self, name: str) -> str | None:
        """Return the value of the option `name` ("model" or "effort") for the next turn, or None if it is not set."""
        turn = self.follower.turn
        value = self.conversation.options.get(name) or (turn and turn.get(name))
        return str(value) if value else None

    async def offers(self, type_: str | None) -> list[Offer]:
        """List the agents that are available for a turn."""
        with self.view.busy("Looking for agents"):
            return await in_thread(lambda: coding_offers(self.client, type_, as_list(self.options.options.get("to"))))

    async def begin(self) -> bool:
        """Start a new conversation. Return False if the user chooses no agent."""
        offers = await self.offers(self.options.type or self.conversation.type)
        lenders = {one.type: [offer.swarm for offer in offers if offer.type == one.type] for one in offers}
        options = [Option(type_, f"at {', '.join(swarms)}") for type_, swarms in sorted(lenders.items())]
        chosen = await self.view.choose(Choice("Which agent?", options)) if len(options) > 1 else [0]
        if not isinstance(chosen, list) or not chosen:
            return False
        type_, where = options[chosen[0]]
        conversation = self.options.new(self.client, type_, offers)
        about = ONLY_ANSWERS if self.options.options.get("read_only") else LENDER_PROJECT_NOTE
        directory = about if self.options.only_words else str(self.options.directory)
        branch = None if self.options.only_words else await in_thread(lambda: branch_in(self.options.directory))
        self._open(conversation, f"{type_} {where}", directory, branch)
        if payer := await in_thread(lambda: who_pays(self.client, [one for one in offers if one.type == type_])):
            self.view.print(note(payer))
        return True

    async def begin_again(self) -> None:
        """Redisplay the conversation after all its turns have been rewound.

        The conversation keeps its agent, directory and options.
        """
        directory = self.directory or self.options.directory
        branch = await in_thread(lambda: branch_in(directory))
        self._open(self.conversation, f"{self.conversation.type}, a new conversation", str(directory), branch)

    async def resume(self, id_: str | None) -> bool:
        """Resume an earlier conversation.

        If `id_` is None, let the user pick one, and return False if they cancel.
        """
        if (found := id_ or await self._pick()) is None:
            return False
        with self.view.busy("Opening the conversation"):
            conversation = await in_thread(lambda: self.options.resumed(self.client, found))
            info = await in_thread(conversation.info)
        if self._following is not None and info["directory"] != str(self.options.directory):
            # The user has given these options for another directory.
            kept = {name: value for name, value in conversation.options.items() if not SETTINGS[name].of_directory}
            conversation.options = cast(TaskOptions, kept)
        named = self.options.directory if conversation.options.get("repo") else None
        directory = named or info["directory"] or info["repository"] or "no files"
        if info["last_turn"].get("read_only"):
            directory = ONLY_ANSWERS
        elif info["last_turn"].get("works_on"):
            directory = LENDER_PROJECT_NOTE
        self._open(conversation, f"{info['type']}, conversation {info['id'][:8]}", str(directory), info.get("branch"))
        with suppress(ZenmeshError, OSError):  # the next turn reports any problem with the directory
            if switch := await in_thread(conversation.switch):
                self.view.print(note(f"You are now on {branch_text(switch.now)}", "yellow"))
        try:
            await self.offers(info["type"])
        except Rejected as error:  # the user can still read the conversation and apply its changes
            self.view.tell(str(error), "yellow")
        return True

    async def send(self, text: str) -> None:
        """Send the user's message as a new turn, or as a steering message if a turn is running.

        If the user has switched git branches since the last turn, first ask which conversation should receive it.
        """
        await self.send_message(UserMessage(text, is_typed=True))

    async def send_message(self, words: UserMessage) -> None:
        """Like `send`, but also accepts a prompt generated by a command."""
        if self._held is not None:
            self._held.question.close()
            await self._held.sending
        if self.follower.runs or not (switch := await in_thread(self.conversation.switch)):
            return await self._send(words)
        await self.follower.look_at_changes()
        openers = await self._switch_choices(switch)
        title = f"This conversation is on {branch_text(switch.was)}, but you are on {branch_text(switch.now)}."
        # The chat accepts commands meanwhile: the user may want to view the changes, or switch back and apply them.
        question = Choice(title, list(openers), of_agent=True)
        self._held = _Held(
            question, asyncio.create_task(self._send_as_chosen(question, list(openers.values()), words))
        )
        return None

    async def _switch_choices(self, switch: Switch) -> dict[Option, Opener]:
        """Return the choices to offer after the user has switched git branches, each mapped to its handler."""
        work = f" with {counted(len(self.follower.changes), 'file')} to apply" * bool(self.follower.changes)
        stays, here = f"the current conversation stays on {branch_text(switch.was)}{work}", self.options.directory
        openers: dict[Option, Opener] = {}

        def own() -> ConversationInfo | None:
            rows = islice(self.client.conversations(directory=here), RECENT)
            return next((row for row in rows if row["branch"] == switch.now), None)

        if (await in_thread(self.conversation.info))["directory"] == str(here):
            if switch.now and (row := await in_thread(own)):
                openers[Option(f"Resume “{shortened(row['title'], 40)}”", stays)] = partial(self.resume, row["id"])
            openers[Option("Start a new conversation", stays)] = self.begin
        return openers | {Option("Move this conversation", f"continue it here{work}"): None}

    async def _send_as_chosen(self, question: Choice, openers: list[Opener], words: UserMessage) -> None:
        try:
            chosen = await self.view.choose(question)
            if isinstance(chosen, list) and chosen and ((opener := openers[chosen[0]]) is None or await opener()):
                return await self._send(words)
            self.view.tell("Nothing was sent")
        except Exception as error:
            self.view.fail(error)
        if words.is_typed:
            self.view.give_back(words.text)
        return None

    async def _send(self, words: UserMessage) -> None:
        steers, options = self.follower.runs, self.options
        plan = self.plans and not steers
        attach = list(options.attach) if words.is_typed else []  # attachments are only sent with a typed message
        if self.directory is not None and self.directory.is_dir():
            about = ChatUser(self.view, self.conversation), self.conversation, self.directory
            if words.is_typed:
                attach = await mentions.attached(*about, words.text, attach, self.pastes)
            if not (steers or self.view.is_closed):
                await mentions.offer_instructions(*about)
        with self.view.busy("Sending" if steers or options.only_words else "Sending your files"):
            task = await in_thread(lambda: words.send(self.conversation, attach, plan))
        options.plan = options.plan and not plan
        if words.is_typed:
            options.attach = []
        self.follower.expect(task, words.text)

    async def interrupt(self) -> None:
        """Stop the running turn."""
        with self.view.busy("Interrupting"):
            await in_thread(self.conversation.cancel)

    async def require(self, ability: str) -> list[Offer]:
        """Return the available agents of the conversation's type that support `ability`.

        Raises Rejected if there are none.
        """
        able = [offer for offer in await self.offers(self.conversation.type) if ability in offer.abilities]
        if not able:
            raise Rejected(
                f"/{ability} is not available for {self.conversation.type}: the agent or its lender does not support"
                " it"
            )
        return able

    def close(self) -> None:
        """Stop following the conversation. A running turn continues."""
        if self._following is not None:
            self._following.cancel()
        if self._held is not None:
            self._held.question.close()
        if self.follower.transcript is not None:
            self.view.print(*self.follower.transcript.close())
            self.follower.transcript = None

    def _open(self, conversation: Conversation, agent: str, directory: str, branch: str | None) -> None:
        self.close()
        conversation.options["attached"] = True
        self.conversation, self.follower = conversation, Follower(self.view, self.client, conversation)
        path, home = Path(directory), user_home()
        self.directory = path if path.is_absolute() else None
        shown = f"~/{path.relative_to(home)}" if path.is_relative_to(home) else directory
        title = Text.assemble(("zenmesh chat", "bold"), "  ", plain(agent), overflow="fold")
        self.view.print(
            BLANK,
            Marked("◆ ", title, "cyan"),
            note(shown if branch is None else f"{shown}, on {branch_text(branch)}"),
        )
        self._following = asyncio.create_task(self.follower.run())
        conversation.prepare()

    async def _pick(self) -> str | None:
        """Let the user pick a conversation. Conversations from the current directory are listed first."""

        def newest(directory: Path | None) -> dict[str, Option]:
            rows = {}
            for row in islice(self.client.conversations(directory=directory), RESUMABLE):
                place = row["repository"], row.get("branch"), row["swarm"]
                facts = *place, last_turn_text(row), usd_cell(row["cost"]), changes_text(row)
                rows[row["id"]] = Option(row["title"][:50], " · ".join(filter(None, facts)))
            return rows

        with self.view.busy("Looking for conversations"):
            found = await in_thread(lambda: newest(self.options.directory) | newest(None))
        if not found:
            raise UsageError("there are no conversations yet: run `zenmesh chat` to start one")
        chosen = await self.view.choose(Choice("Which conversation?", list(found.values())))
        return list(found)[chosen[0]] if isinstance(chosen, list) and chosen else None


def branch_in(directory: Path) -> str | None:
    """Return the current branch: empty for a detached HEAD, and None outside of a repository."""
    with suppress(ZenmeshError, OSError):  # the first turn reports any problem with the directory
        return current_branch(directory)
    return None
