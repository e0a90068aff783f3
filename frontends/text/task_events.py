"""Formats task events for display: messages, tool calls with the end of their output, diffs and to-do lists."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from frontends.text.controls import replace_control_chars
from frontends.text.costs import usd_text
from frontends.text.turns import commit_text, question_lines
from wire.text import counted
from zenmesh.codes import OF_FILES
from zenmesh.coding.presets import PRESETS
from zenmesh.common.log_notes import NOTE_TAG, note_in

if TYPE_CHECKING:
    from rich.text import Text

    from zenmesh.results import TaskEvent

OUTPUT_LINES = 4
FAILURE_LINES = 12
DIFF_LINES = 24
COMMAND_LINES = 6
ANSWER_LINES = 24  # for an answer from another project
WIDTH = 240  # characters of one line of output or of a diff
RUNNING_CALLS = 4  # the maximum number of running tool calls shown at a time
MAX_OPEN = 100  # the maximum number of open tool calls to track; a lender might never end them

Row = tuple[tuple[str, str], ...]  # pieces of one line: text and style

_AWAITED = {"setup": "the setup", "model": "the model", "rate_limit": "a rate limit", "check": "the check"}
_MARKS = {"pending": ("☐", "[ ]", ""), "in_progress": ("▸", "[>]", "bold"), "completed": ("✔", "[x]", "dim strike")}
_PLANS = tuple(preset.dialect.plan_drafts for preset in PRESETS.values() if preset.dialect.plan_drafts)
_SIGNS = {"+": "green", "-": "red", "@": "dim"}


@dataclass(slots=True)
class _Call:
    title: str
    command: str = ""
    output: TaskEvent | None = None


class EventView:
    """Consumes one task's events in order, and returns the rows to print.

    If `styled` is true, the rows are formatted for a terminal. If `live` is true, a tool call's rows are returned
    only when the call ends. Use `running` to get the rows of unfinished calls and, if `partials` is true, the
    incomplete line of the reply.
    """

    def __init__(self, *, styled: bool, live: bool = False, partials: bool = False) -> None:
        self._styled, self._live, self._partials = styled, live, partials
        self._calls: dict[str, _Call] = {}
        self._waits: dict[str, str] = {}
        self._activity: deque[str] = deque(maxlen=OUTPUT_LINES)  # the latest thoughts, or output during a wait
        self._block: object = None  # what the last row belongs to
        self._cost: list[str] = []
        self._partial = ""  # the incomplete last line of the reply

    def take(self, event: TaskEvent) -> list[Row]:
        rows = list(self._rows(event))
        if rows:
            self._activity.clear()
        return rows

    def close(self) -> list[Row]:
        """Return the final rows for any unfinished tool calls, and stop tracking those calls."""
        rows: list[Row] = []
        for name, call in self._calls.items():
            if self._live or call.output:
                rows += [*self._head(name, call, "yellow"), *self._below(_output(call.output, OUTPUT_LINES))]
        self._calls.clear()
        self._waits.clear()
        self._partial = ""
        return rows

    def running(self) -> list[Row]:
        """Return the rows that may still change: running tool calls with their output, and agent thoughts."""
        rows: list[Row] = []
        for call in list(self._calls.values())[-RUNNING_CALLS:]:
            rows += [(), (("● ", "dim"), (call.title, "bold")), *self._below(_output(call.output, OUTPUT_LINES))]
        if self._partial:
            rows.append(((f"  {self._partial}", ""),))
        return [*rows, *(((f"  {line}", "dim italic"),) for line in self._activity)]

    def status(self) -> list[str]:
        """Return the parts of the status line: what the task is waiting for, and what it has spent."""
        return list(filter(None, (self.waits_for(), *self._cost)))

    def waits_for(self) -> str:
        """Describe what the task is waiting for, if anything."""
        return next((f"waiting for {_AWAITED[what]}" for what in reversed(self._waits)), "")

    def _rows(self, event: TaskEvent) -> Iterator[Row]:
        text = event["text"]
        if event["kind"] in ("partial", "text", "thought", "restart"):
            self._partial = text if event["kind"] == "partial" and not event["thought"] and self._partials else ""
        match event["kind"]:
            case "text":
                begins = self._block != "text"
                if text.strip() or not (begins and self._styled):
                    yield from self._begin("text")
                    yield (("" if not self._styled else "● " if begins else "  ", ""), (text, ""))
            case "stderr" if is_note(event):
                yield from self._begin("note")
                yield self._remark("zenmesh", text.removeprefix(NOTE_TAG))
            case "thought" | "stdout" | "stderr" if self._live:
                if text.strip() and (event["kind"] == "thought" or self._waits.keys() & {"setup", "check"}):
                    self._activity.append(text)
            case "stdout" | "stderr":
                self._block = "output"
                yield ((text, ""),)
            case "thought" | "notice" | "tool" as kind:
                yield from self._begin(kind)
                yield self._title(kind, text, "") if kind == "tool" else self._remark(kind, text)
            case "tool_start" | "tool_output" | "diff" | "tool_end":
                yield from self._of_call(event)
            case "todos":
                yield from self._todos(event)
            case "wait" if event["what"] in _AWAITED:
                yield from self._wait(event["what"], text, event["over"])
            case "cost":
                self._cost = [f"{event['input_tokens'] + event['output_tokens']:,} tokens"]
                self._cost += [f"about {usd}"] if (usd := usd_text(event["usd"])) else []
            case "said" | "question" | "plan" | "answered":
                yield from self._talk(event)
            case "asked":
                yield from self._asked(event)
            case "review" if event["state"] != "waiting":  # a pending review is shown with the final output
                yield from self._begin(event["seq"])
                state = " ".join(filter(None, [event["state"].replace("_", " "), event["branch"]]))
                yield self._remark("review", state)
                yield from self._below([(line, "") for line in text.splitlines()])
            case "restart":
                yield from self.close()
                yield from self._begin(event["seq"])
                yield self._remark("notice", "the task is continuing in another process")

    def _of_call(self, event: TaskEvent) -> Iterator[Row]:
        name, kind = event["call"], event["kind"]
        if kind == "tool_start" or name not in self._calls:  # the start event may have been dropped
            title = event["text"] if kind in ("tool_start", "tool_end") else "tool"
            self._calls[name] = _Call(title, event.get("command", ""))
            if len(self._calls) > MAX_OPEN:
                del self._calls[next(iter(self._calls))]
        call = self._calls[name]
        if kind == "tool_start" and not self._live:
            yield from self._head(name, call, "")
        elif kind == "tool_output":
            call.output = event
        elif kind == "diff" and not event["path"].startswith(_PLANS):
            yield from self._head(name, call, "green")
            yield from self._below(_diff(event))
        elif kind == "tool_end":
            del self._calls[name]
            yield from self._end(name, call, event)

    def _end(self, name: str, call: _Call, event: TaskEvent) -> Iterator[Row]:
        failed, status = event["failed"], event["exit_status"]
        lines = _output(event, FAILURE_LINES if failed else OUTPUT_LINES)
        if failed and not self._styled:
            self._block = None
            yield self._title("tool", f"failed: {call.title}", "")
        elif failed or lines or self._live:
            yield from self._head(name, call, "red" if failed else "green")
        if failed and (status or self._styled):
            lines = [line for line in lines if line[0] != f"Exit code {status}"]  # some agents also print this
            lines.append((f"exit status {status}" if status else "failed", "red"))
        yield from self._below(lines)

    def _talk(self, event: TaskEvent) -> Iterator[Row]:
        kind, lines = event["kind"], event["text"].splitlines()
        if kind in ("question", "plan"):
            yield from self._begin(event["seq"])
            yield self._title(kind, "The agent asks" if kind == "question" else "The agent's plan", "cyan")
            yield from ((("  ", ""), line) for line in question_lines(event))
            return
        if (approved := event.get("approved")) is not None:
            lines = ["The plan was approved." if approved else "The plan was rejected.", *lines]
        if lines:
            yield from self._begin(event["seq"])
            yield from ((("> " if self._styled else f"[{kind}] ", "cyan"), (line, "cyan")) for line in lines)

    def _asked(self, event: TaskEvent) -> Iterator[Row]:
        """Yield the rows for a question to another project, or for its answer.

        A question is shown in full, so that the user sees everything that was sent to another team. A long answer is
        truncated.
        """
        lines = event["text"].splitlines()
        yield from self._begin(event["seq"])
        yield self._title("project", asked_title(event), "red" if event["state"] == "failed" else "magenta")
        for line in lines if event["state"] == "asked" else _first(lines, ANSWER_LINES):
            yield ("  │ " if self._styled else "  | ", "dim"), (line, "")
        if event["state"] != "asked" and len(lines) > ANSWER_LINES:
            yield self._remark("project", f"run `zenmesh task wait {event['id'][:8]}` to see the full answer")

    def _todos(self, event: TaskEvent) -> Iterator[Row]:
        items = [(_MARKS[item["status"]], item["text"]) for item in event["items"]]
        done = sum(item["status"] == "completed" for item in event["items"])
        yield from self._begin(event["seq"])
        yield self._title("todos", f"To-do list: {done} of {len(items)} done", "cyan")
        yield from self._below([(f"{mark[0 if self._styled else 1]} {text}", mark[2]) for mark, text in items])

    def _wait(self, what: str, text: str, over: bool) -> Iterator[Row]:
        if (text or what != "model") and self._waits.get(what) != text:  # the start event may be missing
            yield from self._begin(what)
            yield self._remark("wait", f"waiting for {_AWAITED[what]}{': ' * bool(text)}{text}")
        self._waits[what] = text
        if over:
            del self._waits[what]

    def _head(self, name: str, call: _Call, colour: str) -> Iterator[Row]:
        """Yield the title of a tool call, unless the previous row already belongs to that call."""
        if self._block != ("call", name):
            yield from self._begin(("call", name))
            first, *more = call.command.strip().split("\n")
            if self._styled and more:
                yield self._title("tool", first[:WIDTH], colour)
                yield from (((f"  {line[:WIDTH]}", "bold"),) for line in _first(more, COMMAND_LINES))
            else:
                yield self._title("tool", call.title, colour)

    def _begin(self, block: object) -> Iterator[Row]:
        if self._styled and self._block not in (None, block):
            yield ()
        self._block = block

    def _title(self, label: str, text: str, colour: str) -> Row:
        return ("● " if self._styled else f"[{label}] ", colour), (text, "bold")

    def _remark(self, label: str, text: str) -> Row:
        return ("  " if self._styled else f"[{label}] ", ""), (text, "dim italic")

    def _below(self, lines: list[tuple[str, str]]) -> Iterator[Row]:
        for number, (text, style) in enumerate(lines):
            yield ("  ⎿ " if self._styled and not number else "    ", "dim"), (text[:WIDTH], style)


class LatestResponse:
    """Collects the lines of the agent's latest reply. Text that follows a tool call or a check starts a new reply."""

    def __init__(self) -> None:
        self.lines: deque[str] = deque(maxlen=1000)
        self._has_ended = False

    def take(self, event: TaskEvent) -> None:
        if event["kind"] == "text":
            if self._has_ended:
                self.lines.clear()
            self.lines.append(event["text"])
            self._has_ended = False
        elif event["kind"] == "plan":  # an unapproved plan is the turn's answer
            self.lines, self._has_ended = deque(event["text"].splitlines(), maxlen=1000), True
        elif event["kind"] in ("tool", "tool_start", "said", "question") or event.get("what") == "check":
            self._has_ended = True


def asked_title(event: TaskEvent) -> str:
    """Return the heading to show above a question to another project, or above that project's answer.

    The heading includes the project's commit and the cost.
    """
    project, tokens = event["project"], event["input_tokens"] + event["output_tokens"]
    if event["state"] == "asked":
        return f"Question to {project}"
    details = [
        f"commit {commit_text(event['commit'])}" if event["commit"] else "",
        f"{tokens:,} tokens" if tokens else "",
        f"about {usd}" if (usd := usd_text(event["usd"])) else "",
    ]
    title = f"Answer from {project}" if event["state"] == "answered" else f"No answer from {project}"
    return f"{title} ({', '.join(filter(None, details))})" if any(details) else title


def is_note(event: TaskEvent) -> bool:
    """Return True if the event is a notice from the lender's node that should be shown immediately.

    Returns False for notices about files that the lender did not return. Those are shown later, with the task's
    changes.
    """
    note = note_in(event["text"]) if event["kind"] == "stderr" else None
    return note is not None and note.code not in OF_FILES


def _output(event: TaskEvent | None, most: int) -> list[tuple[str, str]]:
    if event is None:
        return []
    most += event["lines"] == most + 1  # show a single extra line instead of a note that one is hidden
    lines = event["output"].split("\n")[-most:] if event["output"] else []
    hidden = event["lines"] - len(lines)
    count = f"… {counted(hidden, 'earlier line')}" if lines else counted(hidden, "line")
    return [*([(count, "dim")] if hidden > 0 else []), *((line, "") for line in lines)]


def _diff(event: TaskEvent) -> list[tuple[str, str]]:
    if not event["text"]:
        return [(event["path"], "")]
    lines = _first(event["text"].split("\n"), DIFF_LINES)
    head = f"{event['path']}: +{event['added']:,} -{event['removed']:,}"
    return [(head, ""), *((line, _SIGNS.get(line[:1], "dim")) for line in lines)]


def _first(lines: list[str], most: int) -> list[str]:
    return lines if len(lines) <= most else [*lines[:most], "…"]


def plain_row(row: Row) -> str:
    return "".join(replace_control_chars(text) for text, _ in row)


def styled_row(row: Row, *, one_line: bool = False) -> Text:
    """Convert a row to styled text for a terminal. Its content is never read as markup or as escape codes."""
    from rich.text import Text

    pieces = ((replace_control_chars(text), style) for text, style in row)
    return Text.assemble(*pieces, no_wrap=one_line, overflow="ellipsis" if one_line else None)
