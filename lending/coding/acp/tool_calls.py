"""Converts the updates of one ACP tool call into events: its start, its output so far, its diffs and its end.

An update contains only the fields that changed. Agents differ in which fields they use for output and exit status.
"""

from __future__ import annotations

import asyncio
import difflib
import re
from collections.abc import Callable
from itertools import islice
from typing import Any, cast, get_args

from acp import schema

from lending.common.log import plain
from lending.protocol.common.task_events import Action, Diff, Event, ToolEnd, ToolOutput, ToolStart

MAX_TITLE = 200  # characters
TAIL_CHARS = 3000
TAIL_LINES = 40
MAX_DIFFS = 20  # the maximum number of file diffs per call
MAX_COMPARED = 20_000  # old plus new lines of a file; diffing more would stall the turn
OUTPUT_S = 0.5  # the minimum interval between reports of a call's output

Update = schema.ToolCallStart | schema.ToolCallProgress | schema.ToolCallUpdate

_FENCED = re.compile(r"(`{3,})\w*\n(.*)\n\1\s*", re.DOTALL)
_OF_MEMORY = re.compile(r"(?:mcp__)?zenmesh[_: ]+memory_(list|read|write)")  # each agent spells it differently
_PROJECT_TITLES = {
    "projects": "List projects",
    "ask": "Ask a project",
    "wait_answer": "Wait for an answer",
    "cancel_question": "Cancel a question",
    "request_change": "Request a change",
}
_OF_PROJECTS = re.compile(
    rf"(?:mcp__)?zenmesh[_: ]+({'|'.join(_PROJECT_TITLES)})"
    r"|(projects) \(zenmesh MCP Server\)"  # this form and the next are Gemini CLI's
    r"|(ask|wait_answer|cancel_question|request_change)\((?:.*, )?(?:project|question_id): .*",
    re.DOTALL,
)
_ERROR_TAG = re.compile(r"</?tool_use_error>")


class ToolCall:
    """One tool call. It emits `ToolStart` once as its first event, and `ToolEnd` once as its last."""

    def __init__(self, name: str, work: str, emit: Callable[[Event], None]) -> None:
        self._name, self._work, self._emit = name, work, emit
        self._title, self._command, self._path = "tool", "", ""
        self._own_title = ""  # replaces the agent's title for a zenmesh tool, which would omit the memory key
        # A project tool: the borrower's node already shows its calls, so only errors are emitted.
        self._of_projects = False
        self._action: Action = "other"
        self._start: ToolStart | None = None
        self._ended = False
        self._output, self._line_ends = "", 0
        self._has_terminal = False  # its output comes in pieces, not as `content`
        self._exit_status: int | None = None
        self._edits: list[schema.FileEditToolCallContent] = []
        self._reported = ""
        self._pause: asyncio.TimerHandle | None = None

    @property
    def is_running(self) -> bool:
        """Whether the call has emitted its start, but not yet its end."""
        return self._start is not None and not self._ended

    def take(self, update: Update, *, granted: bool = False) -> None:
        """Apply an update to this tool call.

        Set `granted` if the call has just received permission to run. The call is then treated as running.
        """
        if self._ended:
            return
        self._describe(update)
        runs = update.status not in (None, "pending")
        # Claude Code announces a call without arguments, sends them next, and never says that the call runs.
        has_arguments = update.raw_input and not isinstance(update, schema.ToolCallStart)
        if self._of_projects and self._start is None and update.status != "failed":
            return
        if self._start is None and (granted or runs or has_arguments or self._command):
            self._start = self._started()
            self._emit(self._start)
        self._collect(update)
        if self._start is not None and update.status in ("completed", "failed"):
            self._end(self._start.text, failed=update.status == "failed")
        elif self._start is not None and self._pause is None:
            self._report()

    def refuse(self, why: str) -> None:
        """End a tool call that will not run, because it was denied or is handled separately as a plan proposal.

        If `why` is not empty, the call is reported as failed with that reason.
        """
        if self._ended:
            return
        if why and self._start is None:
            self._start = self._started()
            self._emit(self._start)
        if self._start is not None:
            self._emit(
                ToolEnd(call=self._name, text=self._start.text, failed=bool(why), output=why, lines=bool(why) * 1)
            )
        self.close()

    def close(self) -> None:
        """Stop emitting events for this call."""
        self._ended, self._output, self._edits = True, "", []
        if self._pause is not None:
            self._pause.cancel()

    def _describe(self, update: Update) -> None:
        self._title = update.title or self._title
        if update.kind in get_args(Action):
            self._action = cast(Action, update.kind)
        if tool := _OF_MEMORY.fullmatch(self._title):
            key = _field(update.raw_input, "key") or _field(update.raw_input, "arguments", "key") or ""
            self._own_title = f"{tool[1].capitalize()} shared memory {key}"
        # Not a shell command with a similar title.
        elif (tool := _OF_PROJECTS.fullmatch(self._title)) and (tool[1] or self._action == "other"):
            self._own_title = _PROJECT_TITLES[tool[1] or tool[2] or tool[3]]
            self._of_projects = True
        if isinstance(command := _field(update.raw_input, "command"), str):
            self._command = command
        edits = [part for part in update.content or () if isinstance(part, schema.FileEditToolCallContent)]
        self._edits = edits or self._edits
        paths = [location.path for location in update.locations or ()] + [edit.path for edit in edits]
        self._path = self._relative(paths[0]) if paths else self._path

    def _started(self) -> ToolStart:
        title, action, path = self._title, self._action, self._path
        if self._own_title:
            title, action = self._own_title, "other"
        if action in ("read", "edit", "delete") and path and f" {path}" not in title:
            title = f"{action.capitalize()} {path}"
        return ToolStart(
            call=self._name,
            text=" ".join(title.split())[:MAX_TITLE],
            action=action,
            command=(self._command or self._title) if action == "execute" else "",
            path="" if action == "execute" else path,
        )

    def _collect(self, update: Update) -> None:
        if isinstance(piece := _field(update.field_meta, "terminal_output", "data"), str):
            self._has_terminal = True
            self._output, self._line_ends = (self._output + piece)[-TAIL_CHARS:], self._line_ends + piece.count("\n")
        elif not self._has_terminal and update.status != "pending" and (whole := _text_of(update)):
            self._output, self._line_ends = whole[-TAIL_CHARS:], whole.count("\n")
        statuses = (
            _field(update.field_meta, "terminal_exit", "exit_code"),
            _field(update.raw_output, "metadata", "exit"),
        )
        for status in statuses:
            if type(status) is int and abs(status) <= 255:
                self._exit_status = status

    def _tail(self) -> tuple[str, int]:
        """Return the last output lines as a terminal would show them, and the total number of lines."""
        lines = self._output.removesuffix("\n").split("\n") if self._output else []
        count = self._line_ends + bool(self._output and not self._output.endswith("\n"))
        return "\n".join(plain(line.encode(errors="replace")) for line in lines[-TAIL_LINES:]), count

    def _report(self) -> None:
        self._pause = None
        if self._output != self._reported:
            self._reported, (output, lines) = self._output, self._tail()
            self._emit(ToolOutput(call=self._name, output=output, lines=lines))
            self._pause = asyncio.get_running_loop().call_later(OUTPUT_S, self._report)

    def _end(self, title: str, *, failed: bool) -> None:
        status, (output, lines) = self._exit_status, self._tail()
        failed = failed or bool(status)
        if not failed:
            for edit in self._edits[:MAX_DIFFS]:
                self._emit(self._diff(edit))
            if self._action == "read":  # omit the output, because the borrower has the file
                output = ""
            elif self._edits:
                output, lines = "", 0
        self._emit(
            ToolEnd(call=self._name, text=title, failed=failed, exit_status=status, output=output, lines=lines)
        )
        self.close()

    def _diff(self, edit: schema.FileEditToolCallContent) -> Diff:
        """Convert an edit to a diff. Line numbers are omitted, because Claude Code sends only part of the file."""
        old, new = (edit.old_text or "").splitlines(), edit.new_text.splitlines()
        path = self._relative(edit.path)
        if len(old) + len(new) > MAX_COMPARED:
            return Diff(call=self._name, path=path, text="")
        lines = ["@@" if line[0] == "@" else line for line in islice(difflib.unified_diff(old, new), 3, None)]
        added, removed = (sum(line[0] == sign for line in lines) for sign in "+-")
        return Diff(call=self._name, path=path, text="\n".join(lines), added=added, removed=removed)

    def _relative(self, path: str) -> str:
        return path.removeprefix(f"{self._work}/") if self._work else path


def _text_of(update: Update) -> str:
    parts = [part.content for part in update.content or () if isinstance(part, schema.ContentToolCallContent)]
    text = "\n".join(part.text for part in parts if isinstance(part, schema.TextContentBlock))
    text = text or (update.raw_output if isinstance(update.raw_output, str) else _mcp_text(update.raw_output))
    return _ERROR_TAG.sub("", fenced[2] if (fenced := _FENCED.fullmatch(text)) else text)


def _mcp_text(raw_output: Any) -> str:
    """Extract the text from an MCP server's result or error, which Codex forwards unchanged."""
    match raw_output:
        case {"result": {"content": [{"text": str(text)}, *_]}} | {"error": {"message": str(text)}}:
            return text
    return ""


def _field(value: Any, *names: str) -> Any:
    for name in names:
        value = value.get(name) if isinstance(value, dict) else None
    return value
