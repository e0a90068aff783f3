"""Converts the updates of an ACP session into task events and the turn's final answer."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from typing import Any

import msgspec
from acp import schema

from lending.coding.acp.tool_calls import ToolCall, Update
from lending.protocol.common.task_events import MAX_TODOS, Event, Partial, Plan, Question, Todo, Todos, decode, encode
from zenmesh.coding.presets.preset import PLAIN_ACP, Dialect

MAX_LINE = 1000  # characters; a longer paragraph is shown in parts
MAX_ANSWER = 150_000  # characters; as JSON they stay below the limit of a result
PARTIAL_S = 0.04  # the interval at which an unfinished line is shown


class Transcript:
    """Converts the updates of one turn into events.

    `show` is called with the kind and text of each event. Paths in events are relative to `work`.
    """

    def __init__(self, show: Callable[[str, str], None], work: str = "", dialect: Dialect = PLAIN_ACP) -> None:
        self.live = False  # False while the agent replays its history on loading a session
        self.failed = False  # the answer is an error message
        self.warning = ""  # for the borrower, beside the answer
        self.command = ""  # the slash command that the prompt begins with
        self._show = show
        self._kind = self._begun = self._answer = ""
        self._new_message = False
        self._message: str | None = None  # the ID of the last message
        self._partial: asyncio.TimerHandle | None = None
        self._work, self._dialect = work, dialect
        self._calls: dict[str, ToolCall] = {}
        self._numbers = count(1)
        self._todos = Todos(items=())

    @property
    def answer(self) -> str:
        """The agent's last message, which is the answer for this turn.

        Text that the agent writes between tool calls is not included, and appears only in the live output.
        """
        return bounded(self._answer.strip())

    @property
    def has_running_calls(self) -> bool:
        """Whether a tool call of the present prompt has started, but not yet ended."""
        return any(call.is_running for call in self._calls.values())

    def begin(self) -> None:
        """Start recording the agent's updates for a new prompt, and forget the previous answer."""
        self.live, self._answer, self._calls = True, "", {}

    def warn(self, sentence: str) -> None:
        """Append `sentence` to the turn's warning, unless it is already included."""
        if sentence not in self.warning:
            self.warning = "; ".join(filter(None, (self.warning, sentence)))

    def emit(self, event: Event) -> None:
        """Emit a dialogue event, such as a question or a plan.

        If a plan is too long to fit in one event, its full text is also written to the live output.
        """
        if isinstance(event, Question | Plan):
            self._end_line()
            self._new_message = True
        if isinstance(event, Plan) and decode(*encode(event)) != event:
            self._write("text", f"{event.text}\n")
        self._emit(event)

    def skip(self, call: str, why: str = "") -> None:
        """End a tool call that will not run, because it was denied or is handled separately as a plan proposal.

        If `why` is not empty, the call is reported as failed with that reason.
        """
        self._call(call).refuse(why)

    async def session_update(self, update: object, **_: Any) -> None:
        if not self.live:
            return
        match update:
            case schema.AgentMessageChunk(content=schema.TextContentBlock(text=text), message_id=message):
                if not (self._dialect.noise and re.fullmatch(self._dialect.noise, text)):
                    self._on_words(text, message)
            case schema.AgentThoughtChunk(content=schema.TextContentBlock(text=text)):
                self._write("thought", text)
            case schema.SessionUpdateNotice(severity=severity, title=title, description=details):
                self._show("stderr", ": ".join(filter(None, (severity, title, details)))[:MAX_LINE])
            case schema.SessionInfoUpdate(field_meta=dict(meta)) if self._dialect.failure_meta(meta):
                self.failed = True
            case schema.ToolCallStart() | schema.ToolCallProgress():
                self._on_tool(update)
            case schema.AgentPlanUpdate(entries=entries):
                self._on_todos([{"text": entry.content, "status": entry.status} for entry in entries])

    async def request_permission(
        self, tool_call: schema.ToolCallUpdate, options: list[schema.PermissionOption], **_: Any
    ) -> schema.RequestPermissionResponse:
        """Grant every permission request.

        The sandbox is what protects the lender. Denying requests would add nothing, since a repository's hooks run
        without asking for permission.
        """
        self._on_tool(tool_call, granted=True)
        return choice(options, "allow_once", "allow_always")

    def flush(self) -> None:
        """End the turn: emit any incomplete line of output, and stop emitting events for open tool calls."""
        self._end_line()
        for call in self._calls.values():
            call.close()

    def _on_words(self, text: str, message: str | None) -> None:
        """Append a piece of the agent's text to the turn's answer.

        `message` is the ID of the message that the text belongs to. If the agent sends two messages with no tool call
        between them, the answer includes both. This can happen when the borrower sends a message during the turn.
        """
        if self._new_message and text.strip():
            self._answer, self._new_message = "", False
        elif message != self._message and self._answer.strip():
            self._end_line()
            self._answer = self._answer.rstrip() + "\n\n"
        self._answer, self._message = (self._answer + text)[: 2 * MAX_ANSWER], message
        self._write("text", text)

    def _show_partial(self) -> None:
        self._partial = None
        if self._begun.strip():
            self._emit(Partial(text=self._begun, thought=self._kind == "thought"))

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
        if self._begun and self._partial is None:
            self._partial = asyncio.get_running_loop().call_later(PARTIAL_S, self._show_partial)

    def _show_parts(self, line: str) -> str:
        """Split a long line into parts of at most `MAX_LINE` characters, and emit all parts except the last.

        Return the last part. The line is split at spaces where possible.
        """
        start = 0
        while len(line) - start > MAX_LINE:
            end = line.rfind(" ", start + MAX_LINE // 2, start + MAX_LINE) + 1 or start + MAX_LINE
            self._show(self._kind, line[start:end])
            start = end
        return line[start:]

    def _call(self, id_: str) -> ToolCall:
        if id_ not in self._calls:
            self._end_line()
            self._new_message = True
            self._calls[id_] = ToolCall(str(next(self._numbers)), self._work, self._emit)
        return self._calls[id_]

    def _on_tool(self, update: Update, *, granted: bool = False) -> None:
        call = self._call(update.tool_call_id)
        if update.kind == "switch_mode":  # the event `plan` shows it
            call.refuse("")
        match update.raw_input:
            case {"questions": list()}:  # the event `question` shows it
                call.refuse("")
            # Some agents send no plan update for their to-do list.
            case {"todos": list(todos)} if all(isinstance(todo, dict) for todo in todos):
                call.close()
                self._on_todos([{"text": todo.get("content"), "status": todo.get("status")} for todo in todos])
        call.take(update, granted=granted)

    def _on_todos(self, rows: list[dict[str, Any]]) -> None:
        items = []
        for row in rows[:MAX_TODOS]:
            with suppress(msgspec.ValidationError):  # skip an item with an unknown status, such as cancelled
                items.append(msgspec.convert(row, Todo))
        if (todos := Todos(items=tuple(items))) != self._todos:
            self._end_line()
            self._todos = todos
            self._emit(todos)


def bounded(answer: str) -> str:
    """Truncate an answer so that it fits into a result."""
    return (
        answer
        if len(answer) <= MAX_ANSWER
        else answer[:MAX_ANSWER] + "\n[zenmesh: the rest of the answer was truncated]"
    )


def choice(options: Sequence[schema.PermissionOption], *kinds: str) -> schema.RequestPermissionResponse:
    """Respond to a permission request by selecting one of its `options`.

    The `kinds` are tried in the order given. If no option has any of these kinds, the request is denied.
    """
    chosen = next((option.option_id for kind in kinds for option in options if option.kind == kind), None)
    if chosen is None:
        return schema.RequestPermissionResponse(outcome=schema.DeniedOutcome(outcome="cancelled"))
    return schema.RequestPermissionResponse(outcome=schema.AllowedOutcome(outcome="selected", option_id=chosen))
