"""Presents the output and questions of slash commands in the terminal. Editors use the same commands."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractContextManager, asynccontextmanager
from typing import TYPE_CHECKING

from prompt_toolkit.document import Document

from frontends.coding.chat.choice import Choice, Option
from frontends.coding.chat.drawing import BLANK, Marked, note, plain
from frontends.coding.chat.follower import change_rows
from frontends.coding.chat.patches import show_patch
from frontends.coding.chat.view import View
from wire.text import counted
from zenmesh import Conversation
from zenmesh.coding.conversation.user import User, waiting

if TYPE_CHECKING:
    from zenmesh.files import Change

MAX_PATCH = 16 << 20  # bytes
FILES = 40  # maximum number of files that a command lists


class ChatUser(User):
    """The `User` implementation for the terminal chat."""

    def __init__(self, view: View, conversation: Conversation) -> None:
        self._view, self._conversation = view, conversation

    def tell(self, text: str, *, warning: bool = False) -> None:
        self._view.tell(text, "yellow" if warning else "dim")

    def quote(self, text: str) -> None:
        self._view.print(BLANK, *(Marked("  │ ", plain(line or " "), "dim") for line in text.splitlines()))

    def done(self, summary: str, changes: Sequence[Change] = (), commits: Sequence[tuple[str, str]] = ()) -> None:
        rows = (Marked(f"  {id_[:8]}  ", plain(subject), "yellow") for id_, subject in commits)
        self._view.print(BLANK, Marked("✔ ", plain(summary), "green"), *change_rows(list(changes), FILES), *rows)

    def busy(self, activity: str) -> AbstractContextManager[None]:
        return self._view.busy(activity)

    @asynccontextmanager
    async def terminal(self) -> AsyncIterator[bool]:
        async with self._view.screen.handed_over():
            yield True

    async def choose(self, question: str, options: Sequence[str], *, careful: bool = False) -> int | None:
        labels = ["No", *options] if careful else [*options, "Cancel"]
        chosen = await self._view.choose(Choice(question, list(map(Option, labels))))
        index = chosen[0] - careful if isinstance(chosen, list) and chosen else -1
        return index if index in range(len(options)) else None

    async def edit(self, what: str, text: str) -> str:
        field = self._view.screen.input
        typed, field.document = field.document, Document(text, len(text.partition("\n")[0]))
        try:
            return str(await self._view.choose(Choice(f"The {what}:", (), other="it, or ctrl+g for $EDITOR")) or "")
        finally:
            field.document = typed

    async def show_diff(self, path: str) -> None:
        patch = await waiting(self, "Comparing", lambda: self._conversation.diff(limit=MAX_PATCH))
        task = self._conversation.task.id[:8] if self._conversation.task else "last"
        nothing = "no changes to apply" + f" in files whose names contain {path}" * bool(path and patch)
        self._view.print(*(list(show_patch(patch, path, task)) or [BLANK, note(nothing)]))
        if len(patch) >= MAX_PATCH:
            self.tell(f"the diff is truncated: run `zenmesh task diff {task}` to see all changes", warning=True)

    async def apply(self, paths: Sequence[str], conflicts: bool) -> None:
        apply = self._conversation.apply
        if changes := await waiting(self, "Applying changes", lambda: apply(conflicts=conflicts, paths=paths)):
            self.done(f"Applied changes to {counted(len(changes), 'file')}. Use /undo to revert", changes)
        else:
            self.tell("no changes")
