"""Presents the output and questions of slash commands in the editor. The terminal chat uses the same commands."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext, suppress
from pathlib import Path

import acp

from frontends.coding.acp import markdown, patches
from frontends.coding.acp.editor import Editor
from zenmesh import Conversation, UsageError
from zenmesh.client.async_client import in_thread
from zenmesh.client.task import ENDED
from zenmesh.coding.conversation.conversation import warn_of_rejected_edits
from zenmesh.coding.conversation.user import User
from zenmesh.files import Change
from zenmesh.files.git.visible import readable

_NOTHING = "There are no unapplied changes."


class EditorUser(User):
    """The `User` implementation for an editor."""

    def __init__(self, editor: Editor, conversation: Conversation, directory: Path) -> None:
        self._editor, self._conversation, self._directory = editor, conversation, directory

    def tell(self, text: str, *, warning: bool = False) -> None:
        self._editor.note(text)

    def quote(self, text: str) -> None:
        self._editor.note(markdown.block(text))

    def done(self, summary: str, changes: Sequence[Change] = (), commits: Sequence[tuple[str, str]] = ()) -> None:
        rows = "\n".join(f"- `{id_[:8]}` {markdown.label(subject)}" for id_, subject in commits)
        self._editor.note("\n\n".join(filter(None, [summary, patches.listed(changes), rows])))

    def busy(self, activity: str) -> nullcontext[None]:
        return nullcontext()

    def terminal(self) -> nullcontext[bool]:
        return nullcontext(False)

    async def choose(self, question: str, options: Sequence[str], *, careful: bool = False) -> int | None:
        # This editor's buttons all look the same, so ask about each option separately.
        if len(options) > 1 and not self._editor.has_labels:
            for index, option in enumerate(options):
                if await self.choose(f"{question}: {option}", [option]) is not None:
                    return index
            return None
        return await self._editor.choose(question, "execute", options, "Not now")

    async def edit(self, what: str, text: str) -> str:
        first, _, rest = text.partition("\n")
        fields = {"title": first, "body": rest.strip()}
        if self._editor.has_forms:
            form = {
                name: {"type": "string", "title": name.capitalize(), "default": one} for name, one in fields.items()
            }
            with suppress(acp.RequestError, ValueError):
                values = await self._editor.form(f"The {what}", form)
                return "" if values is None else "{title}\n\n{body}".format_map({**fields, **values}).strip()
        self.tell(
            "This editor does not support forms. Add the text after the command: `/commit TEXT` or `/pr --title"
            ' "TEXT"`.'
        )
        return ""

    async def show_diff(self, path: str) -> None:
        conversation = self._conversation
        if conversation.task and (await in_thread(conversation.task.refresh)).get("works_on"):
            patch = await in_thread(conversation.diff)
            self._editor.note(markdown.block(readable(patch), "diff") if patch else _NOTHING)
        elif not path:
            await self._offer((), ask=False)
        elif paths := [one.path for one in await in_thread(conversation.changes) if path in one.path]:
            await self._offer(paths, ask=False)
        else:
            self.tell(_NOTHING)

    async def apply(self, paths: Sequence[str], conflicts: bool) -> None:
        await self._offer(paths, ask=True, markers=conflicts)

    async def _offer(self, paths: Sequence[str], *, ask: bool, markers: bool = False) -> None:
        conversation = self._conversation
        if work := await in_thread(conversation.last_work):
            if ask and conversation.task and conversation.task.info["state"] not in ENDED:
                raise UsageError("a turn is still running: wait for it with `/follow`, or stop it")
            await in_thread(lambda: warn_of_rejected_edits(conversation, work, earlier=True))
            if await patches.offer(self._editor, work, self._directory, ask=ask, markers=markers, paths=paths):
                return
        self.tell(_NOTHING)
