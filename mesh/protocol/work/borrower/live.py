"""The progress and the live output of a task that has not ended. They are in memory only."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from mesh.protocol.work.borrower.task import Line
from mesh.protocol.work.messages import TaskOutput

MAX_CHARACTERS = 256 * 1024  # of the newest lines
LINE_COST = 32  # characters that each line counts more, which bounds their number
MAX_STREAMS = 64
NOTICE = "notice"  # the kind of a line that this node wrote


@dataclass(slots=True)
class Live:
    """`seq` is the number of the last line. Its start value must exceed all numbers given before a restart."""

    seq: int = 0
    permille: int = 0
    note: str = ""
    fetching: list[bytes] = field(default_factory=list)  # the directories of a result that has arrived
    _lines: deque[Line] = field(default_factory=deque)
    _size: int = 0
    _dropped: int = 0
    _next: dict[tuple[str, int], int] = field(default_factory=dict)  # by run and stream

    def take(self, output: TaskOutput) -> None:
        """Add the lines that are new. A lender repeats lines until they are acknowledged."""
        stream = output.run, output.stream
        expected = self._next.pop(stream, 0)
        if output.first > expected:
            self._add(NOTICE, f"[{output.first - expected} line(s) were not kept]")
        for line in output.lines[max(0, expected - output.first) :]:
            self._add(line.kind, line.text)
        self._next[stream] = max(expected, output.first + len(output.lines))
        if len(self._next) > MAX_STREAMS:
            del self._next[next(iter(self._next))]

    def has_lines_after(self, seq: int) -> bool:
        return bool(self._lines) and self.seq > seq

    def lines(self) -> tuple[Line, ...]:
        """The lines that are kept. A notice takes the place of the last one that was dropped."""
        if not self._dropped:
            return tuple(self._lines)
        return Line(self._lines[0].seq - 1, NOTICE, "[earlier lines were not kept]"), *self._lines

    def _add(self, kind: str, text: str) -> None:
        self.seq += 1
        self._lines.append(Line(self.seq, kind, text))
        self._size += len(text) + LINE_COST
        while self._size > MAX_CHARACTERS:
            self._size -= len(self._lines.popleft().text) + LINE_COST
            self._dropped += 1
