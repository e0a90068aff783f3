"""Shows the events of one turn in the editor."""

from __future__ import annotations

import json
from collections import deque
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, get_args

from acp import schema

from frontends.coding.acp import markdown
from frontends.coding.acp.editor import Content, Editor, text_content
from frontends.coding.acp.paths import local_path
from frontends.coding.acp.questions import consent_parts
from frontends.text.task_events import asked_title
from lending.protocol.common.task_events import Action, escaped
from zenmesh.codes import OF_FILES
from zenmesh.common.consent import CONSENT
from zenmesh.common.log_notes import note_in
from zenmesh.common.times import expected_text

if TYPE_CHECKING:
    from zenmesh.results import TaskEvent, TaskInfo

MAX_OPEN = 100  # limit on open tool calls, since a lender may never finish them
MAX_PARTS = 50  # per tool call
OUTPUT_LINES = 40  # of setup or check output

_WAITS = {
    "setup": "Setup",
    "check": "Check",
    "model": "Waiting for the model",
    "rate_limit": "Waiting for a rate limit",
    "agent": "Waiting for an agent",
}


@dataclass(slots=True)
class _Call:
    id: str
    parts: list[Content] = field(default_factory=list)  # shown before the call's output


@dataclass(slots=True)
class _Wait:
    id: str
    lines: deque[str] = field(default_factory=lambda: deque(maxlen=OUTPUT_LINES))


class TurnView:
    """Shows the events of one task, in order. `question` is the pending question or plan."""

    def __init__(self, editor: Editor, directory: Path) -> None:
        self.after = 0
        self.question: TaskEvent | None = None
        self._editor, self._directory = editor, directory
        self._calls: dict[str, _Call] = {}
        self._waits: dict[str, _Wait] = {}
        self._checks: list[str] = []  # call IDs of checks; `end` marks the failed ones, since events lack the outcome
        self._has_answer = False
        self._reason = ""

    def take(self, event: TaskEvent, *, replay: bool = False) -> None:
        """Show the next event in the editor.

        If `replay` is true, the event comes from the conversation's history. The user's own messages are then shown
        too, because the editor does not already display them.
        """
        editor, text, self.after = self._editor, event["text"], event["seq"]
        match event["kind"]:
            case "text":
                editor.say(text)
                self._has_answer = True
            case "thought":
                editor.say(text, "thought")
            case "partial":
                editor.say(text, "thought" if event["thought"] else "words", whole=False)
            case "stdout" | "stderr":
                self._printed(text)
            case "notice":
                editor.note(text)
            case "tool":
                editor.start_call(text, "other", "completed")
            case "tool_start" | "tool_output" | "diff" | "tool_end":
                self._call_event(event)
            case "todos":
                entries = [
                    schema.PlanEntry(content=markdown.label(one["text"]), priority="medium", status=one["status"])
                    for one in event["items"]
                ]
                editor.update(schema.AgentPlanUpdate(entries=entries))
            case "wait" if event["what"] in _WAITS:
                self._wait(event["what"], text, over=event["over"])
            case "restart":
                self.close()
                editor.note("The turn is continuing in a new process.")
            case "said" | "question" | "plan" | "answered":
                self._talk(event, replay)
            case "asked":
                editor.note(markdown.label(asked_title(event)))
                for line in markdown.block(text).split("\n"):
                    editor.say(line, "note")
                editor.end_message()

    def show_reason(self, info: TaskInfo) -> None:
        """Show why the task is still queued on this node."""
        why = (info["reason"], expected_text(info.get("expected_ms"))) if info["state"] == "QUEUED" else ()
        reason = "; ".join(filter(None, why))
        if reason != self._reason:
            self._reason = reason
            self._wait("agent", reason, over=not reason)

    def end(self, info: TaskInfo) -> None:
        """Finish displaying the turn, and show the agent's reply unless an earlier event already showed it."""
        self.close()
        passed = (check := info.get("check")) is not None and check["status"] == "passed"
        for call in self._checks[: -1 if passed else None]:
            self._editor.change_call(call, "failed")
        if not self._has_answer and (result := info["result"]) is not None:
            self._editor.say(result if isinstance(result, str) else markdown.block(json.dumps(result, indent=2)))
        self._editor.end_message()

    def close(self) -> None:
        """Mark every tool call and wait indicator that is still in progress as failed."""
        for call in (*(one.id for one in self._calls.values()), *(one.id for one in self._waits.values())):
            self._editor.change_call(call, "failed")
        self._calls, self._waits, self.question = {}, {}, None

    def _talk(self, event: TaskEvent, replay: bool) -> None:
        editor, kind, text = self._editor, event["kind"], event["text"]
        if kind in ("question", "plan"):
            self.question = event
            self._has_answer |= kind == "plan"  # a plan that is not approved is also the turn's result
            editor.note(text if kind == "plan" else _question_text(event))
        elif kind == "answered":
            if self.question is not None and self.question["id"] == event["id"]:
                self.question = None
            verdict = {True: "Plan approved.", False: "Plan rejected.", None: "Answer:" * bool(text)}
            if said := f"{verdict[event['approved']]} {text}".strip():
                editor.note(said)
        elif text and replay:
            editor.user_said(text)
        elif text:
            editor.note(f"The agent received your message: {markdown.label(text[:200])}")

    def _printed(self, line: str) -> None:
        if wait := self._waits.get("setup") or self._waits.get("check"):
            wait.lines.append(line)
            self._editor.change_call(wait.id, None, [text_content(markdown.block("\n".join(wait.lines)))])
        if (note := note_in(line)) and note.code not in OF_FILES:  # omitted files are listed later
            self._editor.note(str(note))

    def _wait(self, what: str, text: str, *, over: bool) -> None:
        if what not in self._waits and (text or what != "model"):  # show no wait for an ordinary model request
            title = f"{_WAITS[what]}: {text[:200]}" if text else _WAITS[what]
            self._waits[what] = _Wait(self._editor.start_call(title, "other"))
        elif what in self._waits and text and not over:
            self._editor.change_call(self._waits[what].id, None, [text_content(markdown.block(text))])
        if over and (wait := self._waits.pop(what, None)):
            self._editor.change_call(wait.id, "completed")
            self._checks += [wait.id] * (what == "check")

    def _call_event(self, event: TaskEvent) -> None:
        name, kind = event["call"], event["kind"]
        if name not in self._calls:  # its start event may have been dropped
            self._calls[name] = self._start(event)
            if len(self._calls) > MAX_OPEN:
                self._editor.change_call(self._calls.pop(next(iter(self._calls))).id, "failed")
        call = self._calls[name]
        if kind == "diff":
            call.parts = [*call.parts, *self._diff(event)][:MAX_PARTS]
            self._editor.change_call(call.id, None, call.parts)
        elif kind == "tool_output":
            self._editor.change_call(call.id, None, [*call.parts, *_output(event)])
        elif kind == "tool_end":
            del self._calls[name]
            status: Any = "failed" if event["failed"] else "completed"
            self._editor.change_call(call.id, status, [*call.parts, *_output(event)])

    def _start(self, event: TaskEvent) -> _Call:
        title = event["text"] if event["kind"] in ("tool_start", "tool_end") else ""
        action, command = event.get("action", "other"), event.get("command", "")
        path = local_path(self._directory, event.get("path", ""))
        parts: list[Content] = [text_content(markdown.block(command, "sh"))] if command not in ("", title) else []
        call = self._editor.start_call(
            title,
            action if action in get_args(Action) else "other",
            locations=path and [schema.ToolCallLocation(path=path)],
            content=parts or None,
        )
        return _Call(call, parts)

    def _diff(self, event: TaskEvent) -> list[Content]:
        """Convert a diff event to content that the editor can display.

        Each hunk becomes a separate diff, because the event does not contain the whole file.
        """
        path, text = local_path(self._directory, event["path"]), escaped(event["text"])
        if path is None or not text:
            return [text_content(f"{markdown.code(event['path'])}\n{text and markdown.block(text, 'diff')}")]
        parts: list[Content] = []
        for hunk in text.split("\n@@\n"):
            old, new = ("".join(f"{line[1:]}\n" for line in hunk.split("\n") if line[:1] != sign) for sign in "+-")
            parts.append(schema.FileEditToolCallContent(path=path, old_text=old or None, new_text=new))
        return parts


def _output(event: TaskEvent) -> list[Content]:
    output, status = event["output"], event.get("exit_status")
    hidden = event["lines"] - output.count("\n") - 1
    lines = [f"… {hidden:,} earlier lines"] * (hidden > 0) + [output] if output else []
    lines += [f"exit status {status}"] if status else []
    return [text_content(markdown.block("\n".join(lines)))] if lines else []


def _question_text(event: TaskEvent) -> str:
    if event["id"].startswith(CONSENT):
        return "\n\n".join(consent_parts(event)).strip()
    lines = [event["text"]]
    for part in event["fields"]:
        lines += ["", part["text"]] * (part["text"] != event["text"]) + [""]
        for number, one in enumerate(part["options"], 1):
            lines.append(f"{number}. {one['label']}{': ' * bool(one['description'])}{one['description']}")
    return "\n".join(lines).strip()
