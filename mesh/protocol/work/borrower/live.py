"""The progress and the live output of a task that has not ended."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from msgspec import Struct

from mesh.protocol.work.borrower.task import Line
from mesh.protocol.work.messages import TaskOutput

MAX_CHARACTERS = 256_000  # of the newest lines
LINE_COST = 32  # characters that each line counts more, which bounds their number
MAX_STREAMS = 64
NOTICE = "notice"  # the kind of a line that this node wrote


class SavedOutput(Struct, frozen=True, array_like=True):
    """New lines of a task, and the next line of each (run, stream); the body of an OUTPUT record."""

    task: str
    lines: tuple[Line, ...]
    streams: tuple[tuple[tuple[str, int], int], ...]


@dataclass(slots=True)
class Live:
    """The lines outlast a restart; the rest is in memory only."""

    permille: int = 0
    note: str = ""
    fetching: list[bytes] = field(default_factory=list)  # the directories of a result that has arrived
    seq: int = 0  # of the last line
    _lines: deque[Line] = field(default_factory=deque)
    _size: int = 0
    _next: dict[tuple[str, int], int] = field(default_factory=dict)

    def take(self, output: TaskOutput) -> None:
        """Add the lines that are new. A lender repeats lines until they are acknowledged."""
        stream = output.run, output.stream
        expected = self._next.pop(stream, 0)
        if output.first > expected:
            self._add(Line(self.seq + 1, NOTICE, f"[{output.first - expected} line(s) were not kept]"))
        for line in output.lines[max(0, expected - output.first) :]:
            self._add(Line(self.seq + 1, line.kind, line.text))
        self._next[stream] = max(expected, next_line(output))
        if len(self._next) > MAX_STREAMS:
            del self._next[next(iter(self._next))]

    def lines(self) -> tuple[Line, ...]:
        """The lines that are kept. A notice takes the place of the last one that was dropped."""
        if not self._lines or self._lines[0].seq == 1:
            return tuple(self._lines)
        return Line(self._lines[0].seq - 1, NOTICE, "[earlier lines were not kept]"), *self._lines

    def saved(self, task: str, after: int) -> SavedOutput:
        return SavedOutput(task, tuple(line for line in self._lines if line.seq > after), tuple(self._next.items()))

    def restore(self, saved: SavedOutput) -> None:
        for line in saved.lines:
            if line.seq > self.seq:
                self._add(line)
        if saved.lines and saved.lines[-1].seq == self.seq:
            self._next = dict(saved.streams)

    def _add(self, line: Line) -> None:
        self.seq = line.seq
        self._lines.append(line)
        self._size += len(line.text) + LINE_COST
        while self._size > MAX_CHARACTERS:
            self._size -= len(self._lines.popleft().text) + LINE_COST


def next_line(output: TaskOutput) -> int:
    """The number of the line after these, within what the wire can carry."""
    return min((1 << 63) - 1, output.first + len(output.lines))
