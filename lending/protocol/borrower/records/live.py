"""The progress and events of a task that has not ended.

A `Line` is any of the event types in `lending.protocol.common.task_events`.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec import Struct, to_builtins

from lending.protocol.borrower.records.task import SUMMARY, Line
from lending.protocol.borrower.streams.log import StreamLog
from lending.protocol.borrower.streams.text import StreamText
from lending.protocol.common import task_events
from lending.protocol.common.task_events import KINDS, TALK, Event, Restart, as_line, checked, decode, encode, subject
from lending.protocol.messages.task_messages import MAX_REMARKS, TaskOutput
from wire.text import shortened
from zenmesh import results
from zenmesh.codes import plain
from zenmesh.common.consent import CONSENT, DURABLE

MAX_CHARACTERS = 256_000  # only the newest lines are kept
LINE_COST = 32  # added to the length of each line, so that MAX_CHARACTERS also limits the number of lines
MAX_STREAMS = 64
MAX_ASKED = 64  # questions of one task that are remembered
NOTICE = "notice"  # the kind of a line that this node wrote
_NONE_HEARD = frozenset[str]()  # one for all tasks, since an empty set takes 216 bytes
# Matches the "not found" errors of bash and dash. Exit status 127 is unreliable, because a pipeline hides it.
_NOT_FOUND = re.compile(r": (?:([\w.+-]{1,40}): command|\d{1,9}: ([\w.+-]{1,40}):) not found$", re.MULTILINE)


class SavedOutput(Struct, frozen=True, array_like=True):
    """The body of an OUTPUT record: a task's new lines, and the next expected line number for each run and stream."""

    task: str
    lines: tuple[Line, ...]
    streams: tuple[tuple[tuple[str, int], int], ...]


class OpenStep(NamedTuple):
    """A step that a lender has reported as slow, or as being retried."""

    name: str
    started_ms: int  # of its current try; in the future during a backoff
    is_retry: bool


@dataclass(slots=True)
class Live:
    """The progress and output of a task that has not ended. Only the output lines survive a restart."""

    permille: int = 0
    note: str = ""
    fetching: list[bytes] = field(default_factory=list)  # the directories of a result that has arrived
    seq: int = 0  # the sequence number of the last line
    question: task_events.Question | task_events.Plan | None = None  # the open question or plan
    question_seq: int = 0
    in_plan_mode: bool | None = None  # inferred from the last plan or plan approval
    heard: frozenset[str] = _NONE_HEARD  # the IDs of the steering messages that have reached the agent
    attached_until: int = 0  # when the client stops counting as attached, as the lender was told
    _lines: OrderedDict[int, Line] = field(default_factory=OrderedDict)  # by seq
    _newest: dict[str, int] = field(default_factory=dict)  # by subject: the seq of its line
    _dropped: int = 0  # the seq of the last line that was dropped to make room
    _size: int = 0
    _next: dict[tuple[str, int], int] = field(default_factory=dict)
    warning: str = field(default="", kw_only=True)  # about the running attempt
    asked: dict[str, str] = field(default_factory=dict, kw_only=True)  # summaries of the agent's questions, by ID
    stream: StreamLog = field(default_factory=StreamLog, kw_only=True)
    _stream_text: StreamText = field(default_factory=StreamText, kw_only=True)
    steps: tuple[OpenStep, ...] = field(default=(), kw_only=True)  # see `monitoring/waits.py`
    steps_of: tuple[str, str] | None = field(default=None, kw_only=True)  # the run and the lender that reported them
    failing_since_ms: dict[str, int] | None = field(default=None, kw_only=True)  # by step
    returning_until: int = field(default=0, kw_only=True)  # see `scheduling/cancellations.py`

    def take(self, output: TaskOutput) -> None:
        """Add the valid lines from `output`, skipping duplicates.

        A lender resends lines until they are acknowledged.
        """
        stream = output.run, output.stream
        if self._next and stream not in self._next:
            self.add_event(Restart())
        expected = self._next.pop(stream, 0)
        if output.first > expected:
            self._add(Line(self.seq + 1, NOTICE, f"[{output.first - expected} line(s) dropped]"))
        for line in output.lines[max(0, expected - output.first) :]:
            if pair := checked(line.kind, line.text):
                self._add(Line(self.seq + 1, *pair))
        self._next[stream] = max(expected, next_line(output))
        if len(self._next) > MAX_STREAMS:
            del self._next[next(iter(self._next))]

    def add_event(self, event: Event | str) -> None:
        """Add an event that this node generated. A plain string is added as a notice."""
        kind, text = (NOTICE, event) if isinstance(event, str) else encode(event)
        self._add(Line(self.seq + 1, kind, text))

    def lines(self) -> tuple[Line, ...]:
        """Return the stored lines, preceded by a notice if older lines were dropped."""
        notice = [Line(self._dropped, NOTICE, "[earlier lines dropped]")] if self._dropped else []
        return *notice, *self._lines.values()

    def show_stream(self, *, final: bool = False) -> None:
        """Add the new part of the task's stream to its events."""
        for kind, text in self._stream_text.take(self.stream, final=final):
            self._add(Line(self.seq + 1, kind, text))

    def final_lines(self) -> tuple[Line, ...]:
        """Return the stream and the events, to store in the record of a task that is ending."""
        if self.stream:
            self.show_stream(final=True)
        return *self.stream.lines(), *self.lines()

    def saved(self, task: str, after: int, stream: tuple[Line, ...] = ()) -> SavedOutput:
        lines = (line for line in self.lines() if line.seq > after)
        return SavedOutput(task, (*stream, *lines), tuple(self._next.items()))

    def restore(self, saved: SavedOutput) -> None:
        for line in saved.lines:
            if line.seq > self.seq:
                self._add(line)
        if saved.lines and saved.lines[-1].seq == self.seq:
            self._next = dict(saved.streams)
        self.stream.restore(saved.lines)
        if self.stream:
            last = next((one for one in reversed(self._lines.values()) if one.kind in ("text", "partial")), None)
            begun = last and decode(last.kind, last.text)
            self._stream_text.skip(self.stream, begun.text if isinstance(begun, task_events.Partial) else "")
        self.in_plan_mode = None  # the task's own record stores the plan mode

    def _follow_dialogue(self, line: Line) -> bool:
        """Update the open question and the set of delivered steering messages from an event.

        Return False if the event is a duplicate, which happens when an earlier attempt already reported delivering
        the same message.
        """
        match decode(line.kind, line.text):
            case task_events.Said(id=id_) if id_ in self.heard:
                return False
            case task_events.Said(id=id_) if len(self.heard) < MAX_REMARKS:
                self.heard |= {id_}
            case task_events.Question() | task_events.Plan() as asked if not asked.id.startswith(DURABLE):
                self.question, self.question_seq = asked, line.seq
                self.in_plan_mode = line.kind == "plan" or self.in_plan_mode
                of_agent = not asked.id.startswith(CONSENT)
                if isinstance(asked, task_events.Question) and of_agent and len(self.asked) < MAX_ASKED:
                    self.asked[asked.id] = _brief(asked)
            case task_events.Answered(id=id_, approved=approved):
                self.question = None if self.question and self.question.id == id_ else self.question
                self.in_plan_mode = False if approved else self.in_plan_mode
        return True

    def _add(self, line: Line) -> None:
        if line.kind in TALK and not self._follow_dialogue(line):
            return
        if line.kind == "restart":  # the new attempt may reuse the IDs of earlier tool calls
            self._newest.clear()
            self.question = None
        elif about := subject(line.kind, line.text):
            if about in self._newest:
                self._remove(self._newest[about])
            self._newest[about] = line.seq
        self.seq, self._lines[line.seq] = line.seq, line
        self._size += len(line.text) + LINE_COST
        while self._size > MAX_CHARACTERS:
            self._dropped = next(iter(self._lines))
            self._remove(self._dropped)

    def _remove(self, seq: int) -> None:
        line = self._lines.pop(seq)
        self._size -= len(line.text) + LINE_COST
        if self._newest.get(about := subject(line.kind, line.text)) == seq:
            del self._newest[about]


def _brief(question: task_events.Question) -> str:
    text = " ".join(one.text for one in question.fields) or question.text
    return shortened(" ".join(text.split()), SUMMARY)


def plain_lines(lines: Iterable[Line]) -> Iterator[Line]:
    """Convert events to plain lines, for a client that does not support typed events."""
    return (Line(line.seq, *pair) for line in lines if (pair := as_line(line.kind, line.text)))


def event_rows(lines: Iterable[Line]) -> Iterator[results.TaskEvent]:
    """Convert events to API result rows."""
    for line in lines:
        if line.kind not in KINDS:
            yield {"seq": line.seq, "kind": line.kind, "text": line.text}
        elif (event := decode(line.kind, line.text)) is not None:
            row = results.TaskEvent(seq=line.seq, kind=line.kind, text="")
            row.update(to_builtins(event, enc_hook=plain))
            yield row


def next_line(output: TaskOutput) -> int:
    """Return the line number that follows the last line of `output`, capped at the wire format's largest integer."""
    return min((1 << 63) - 1, output.first + len(output.written or output.lines))


def missing_commands(lines: Iterable[Line]) -> list[str]:
    """Return the commands that a task's shell did not find."""
    return list(dict.fromkeys(bash or dash for text in _printed(lines) for bash, dash in _NOT_FOUND.findall(text)))


def _printed(lines: Iterable[Line]) -> Iterator[str]:
    for line in lines:
        if line.kind == "stderr":
            yield line.text
        elif line.kind == "tool_end" and isinstance(event := decode(line.kind, line.text), task_events.ToolEnd):
            yield event.output
