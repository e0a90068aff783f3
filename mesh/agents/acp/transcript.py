"""Turn the updates of an ACP session into task events, and into the answer of the turn."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec
from acp import schema

from mesh.agents.acp.prompts import Commands
from mesh.agents.acp.tool_calls import MAX_TITLE as MAX_TITLE
from mesh.agents.acp.tool_calls import ToolCall, Update
from mesh.protocol.task_events import MAX_TODOS, Event, Todo, Todos, encode

MAX_LINE = 1000  # characters; a longer paragraph is shown in parts
MAX_ANSWER = 150_000  # characters; as JSON they stay below the limit of a result


class Transcript:
    """The client's side of ACP. `show` gets the kind and the text of each event. Paths are relative to `work`."""

    def __init__(self, show: Callable[[str, str], None], work: str = "") -> None:
        self.live = False  # an agent replays its history when it loads a session
        self.failed = False  # the answer is an error message
        self.warning = ""  # for the borrower, beside the answer
        self.commands = Commands()
        self._show = show
        self._kind = self._begun = self._answer = ""
        self._new_message = False
        self._work = work
        self._calls: dict[str, ToolCall] = {}
        self._todos = Todos(items=())

    @property
    def answer(self) -> str:
        """The agent's last message. What it said between its tool calls is only in the live output."""
        text = self._answer.strip()
        return text if len(text) <= MAX_ANSWER else text[:MAX_ANSWER] + "\n[zenmesh: the rest of the answer is cut]"

    async def session_update(self, update: object, **_: Any) -> None:
        """Take one update of the agent."""
        if isinstance(update, schema.AvailableCommandsUpdate):
            self.commands.announce({command.name for command in update.available_commands})
        if not self.live:
            return
        match update:
            case schema.AgentMessageChunk(content=schema.TextContentBlock(text=text)):
                if self._new_message and text.strip():
                    self._answer, self._new_message = "", False
                self._answer = (self._answer + text)[: 2 * MAX_ANSWER]
                self._write("text", text)
            case schema.AgentThoughtChunk(content=schema.TextContentBlock(text=text)):
                self._write("thought", text)
            case schema.SessionUpdateNotice(severity=severity, title=title):
                self._show("stderr", f"{severity}: {title[:MAX_LINE]}")
            case schema.SessionInfoUpdate(field_meta={"codex": {"threadStatus": {"type": "systemError"}}}):
                self.failed = True  # Codex ends such a turn like any other
            case schema.ToolCallStart() | schema.ToolCallProgress():
                self._on_tool(update)
            case schema.AgentPlanUpdate(entries=entries):
                self._on_todos([{"text": entry.content, "status": entry.status} for entry in entries])

    async def request_permission(
        self, tool_call: schema.ToolCallUpdate, options: list[schema.PermissionOption], **_: Any
    ) -> schema.RequestPermissionResponse:
        """Grant everything. The sandbox protects the lender; a repository's hooks run without asking anyway."""
        self._on_tool(tool_call, granted=True)
        offered = {option.kind: option.option_id for option in reversed(options)}
        if (granted := offered.get("allow_once", offered.get("allow_always"))) is None:
            return schema.RequestPermissionResponse(outcome=schema.DeniedOutcome(outcome="cancelled"))
        return schema.RequestPermissionResponse(outcome=schema.AllowedOutcome(outcome="selected", option_id=granted))

    def flush(self) -> None:
        """End the turn: show the line that has not ended yet, and nothing more of the calls that are open."""
        self._end_line()
        for call in self._calls.values():
            call.close()

    def _end_line(self) -> None:
        if self._begun.strip():
            self._show(self._kind, self._begun)
        self._begun = ""

    def _emit(self, event: Event) -> None:
        self._show(*encode(event))

    def _write(self, kind: str, text: str) -> None:
        if kind != self._kind:
            self._end_line()
        *lines, begun = (self._begun + text).split("\n")
        self._kind = kind
        for line in lines:
            self._show(kind, self._show_parts(line))
        self._begun = self._show_parts(begun)

    def _show_parts(self, line: str) -> str:
        """Show a long line in parts, if possible of whole words. Return the last part."""
        start = 0
        while len(line) - start > MAX_LINE:
            end = line.rfind(" ", start + MAX_LINE // 2, start + MAX_LINE) + 1 or start + MAX_LINE
            self._show(self._kind, line[start:end])
            start = end
        return line[start:]

    def _on_tool(self, update: Update, *, granted: bool = False) -> None:
        if update.tool_call_id not in self._calls:
            self._end_line()
            self._new_message = True
            self._calls[update.tool_call_id] = ToolCall(str(len(self._calls) + 1), self._work, self._emit)
        call = self._calls[update.tool_call_id]
        match update.raw_input:
            case {"todos": list(todos)} if all(isinstance(todo, dict) for todo in todos):  # opencode sends no plan
                call.close()
                self._on_todos([{"text": todo.get("content"), "status": todo.get("status")} for todo in todos])
        call.take(update, granted=granted)

    def _on_todos(self, rows: list[dict[str, Any]]) -> None:
        items = []
        for row in rows[:MAX_TODOS]:
            with suppress(msgspec.ValidationError):  # such as an item that was cancelled
                items.append(msgspec.convert(row, Todo))
        if (todos := Todos(items=tuple(items))) != self._todos:
            self._end_line()
            self._todos = todos
            self._emit(todos)
