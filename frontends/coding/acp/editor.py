"""Communicates with the editor for one session: sends updates in order, and asks the user questions.

This is the only module that uses the ACP connection. It never accesses the editor's files, terminals or MCP servers.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Literal

import acp
from acp import schema

from frontends.coding.acp import markdown

Voice = Literal["words", "thought", "note"]
Content = schema.ContentToolCallContent | schema.FileEditToolCallContent
Status = Literal["pending", "in_progress", "completed", "failed"]


def text_content(text: str) -> schema.ContentToolCallContent:
    """Wrap already escaped Markdown so that it can be sent as a tool call's content."""
    return schema.ContentToolCallContent(content=schema.TextContentBlock(text=text))


class Editor:
    """Sends updates and questions to the editor. Updates are queued until `flush`.

    `has_forms` and `has_labels` indicate whether the editor supports forms and button labels.
    """

    def __init__(self, connection: acp.Client, session: str, *, has_forms: bool, has_labels: bool = True) -> None:
        self.has_forms, self.has_labels = has_forms, has_labels
        self._connection, self._session = connection, session
        self._waiting: list[Any] = []
        self._sending = asyncio.Lock()
        self._loop = asyncio.get_running_loop()
        self._voice: Voice | None = None
        self._message = markdown.Message()

    def say(self, line: str, voice: Voice = "words", *, whole: bool = True) -> None:
        """Append a line of the agent's Markdown to the message being shown in the editor.

        Pass `whole=False` if the rest of the line has not arrived yet.
        """
        if voice != self._voice:
            self.end_message()
            self._voice = voice
        self._chunk(self._message.line(line) if whole else self._message.begin(line))

    def note(self, text: str) -> None:
        """Add a note from zenmesh as a separate message."""
        self.end_message()
        self.say(text, "note")
        self.end_message()

    def user_said(self, text: str) -> None:
        """Add a user message from the conversation's history.

        The text is escaped, since it may quote untrusted input.
        """
        self.end_message()
        self.update(schema.UserMessageChunk(content=schema.TextContentBlock(text=markdown.document(text))))

    def end_message(self) -> None:
        """End the current message, closing any open code block.

        The message must be complete by itself, because an editor parses each message separately. It ends with a
        newline, because the editor may display the next message directly below it.
        """
        if self._voice is not None:
            self._chunk(self._message.end() + "\n")
        self._voice = None

    def start_call(self, title: str, kind: str, status: Status = "in_progress", **fields: Any) -> str:
        """Show a tool call, and return its ID."""
        self.end_message()
        call = os.urandom(8).hex()
        fields |= {"title": markdown.label(title) or "Tool call", "kind": kind, "status": status}
        self.update(schema.ToolCallStart(tool_call_id=call, **fields))
        return call

    def change_call(self, call: str, status: Status | None, content: Sequence[Content] = ()) -> None:
        self.update(schema.ToolCallProgress(tool_call_id=call, status=status, content=[*content] or None))

    def update(self, update: Any) -> None:
        self._waiting.append(update)

    async def flush(self) -> None:
        """Send all queued updates.

        Connection errors are ignored, because this process exits anyway when the editor closes its standard input.
        """
        async with self._sending:
            while self._waiting:
                with suppress(ConnectionError):
                    await self._connection.session_update(session_id=self._session, update=self._waiting.pop(0))

    def from_thread(self, show: Callable[[Any], None], value: object) -> None:
        """From another thread, schedule `show(value)` on the event loop and send the resulting updates."""
        with suppress(RuntimeError):  # the loop has ended
            self._loop.call_soon_threadsafe(show, value)
            asyncio.run_coroutine_threadsafe(self.flush(), self._loop)

    async def permission(
        self, title: str, kind: str, allow: Sequence[str], reject: str, content: Sequence[Content] = ()
    ) -> tuple[str, int | None]:
        """Ask the user to approve a tool call.

        Returns the call's ID and the index of the chosen option in `allow`. The index is None if the user rejected
        the call.
        """
        paths = [one.path for one in content if isinstance(one, schema.FileEditToolCallContent)]
        locations = [schema.ToolCallLocation(path=path) for path in paths]
        fields: dict[str, Any] = {"content": [*content] or None, "locations": locations or None}
        call = self.start_call(title, kind, "pending", **fields)
        fields |= {"title": markdown.label(title), "kind": kind}
        options = [
            schema.PermissionOption(option_id=f"allow-{number}", name=markdown.label(name), kind="allow_once")
            for number, name in enumerate(allow)
        ]
        numbers, chosen = {one.option_id: number for number, one in enumerate(options)}, None
        options.append(schema.PermissionOption(option_id="reject", name=reject, kind="reject_once"))
        try:
            await self.flush()
            asked = schema.ToolCallUpdate(tool_call_id=call, **fields)
            answer = await self._connection.request_permission(
                session_id=self._session, tool_call=asked, options=options
            )
            if isinstance(answer.outcome, schema.AllowedOutcome):
                chosen = numbers.get(answer.outcome.option_id)
        except (acp.RequestError, ValueError) as error:
            self.note(f"The editor failed to show a permission request: {error}")
        finally:
            if chosen is None:
                self.change_call(call, "failed")
        return call, chosen

    async def choose(
        self, title: str, kind: str, allow: Sequence[str], reject: str, content: Sequence[Content] = ()
    ) -> int | None:
        """Like `permission`, for a question whose call is complete once the user has answered."""
        call, chosen = await self.permission(title, kind, allow, reject, content)
        if chosen is not None:
            self.change_call(call, "completed")
        return chosen

    async def form(self, message: str, properties: Mapping[str, object]) -> Mapping[str, object] | None:
        """Show a form and return its values, or None if the user dismissed it. Raises RequestError or ValueError."""
        await self.flush()
        requested = schema.ElicitationSchema.model_validate({"type": "object", "properties": properties})
        mode = schema.ElicitationFormSessionMode(session_id=self._session, requested_schema=requested)
        answer = await self._connection.create_elicitation(message=markdown.label(message), mode=mode)
        return answer.content or {} if isinstance(answer, schema.AcceptElicitationResponse) else None

    def _chunk(self, text: str) -> None:
        kind = schema.AgentThoughtChunk if self._voice == "thought" else schema.AgentMessageChunk
        if text:
            self.update(kind(content=schema.TextContentBlock(text=text)))
