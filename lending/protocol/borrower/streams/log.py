"""Stores a task's stream at its borrower, as one segment for each stream ID (`lending.protocol.common.streams`).

A cursor names a segment and an offset in the lender's data, as `ID-OFFSET`. It therefore stays valid if this node
loses unsaved data and receives it again. A bare `ID` is the position before the segment's restart marker.

A segment is stored as `Line`s of the kind `STREAM`, beside the task's events. Their `seq` is 0, so they are never
returned as events.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from lending.protocol.borrower.records.task import Line
from lending.protocol.common.streams import check_lines
from lending.protocol.common.task_events import STREAM
from zenmesh.agent_contract import MAX_STREAM

MAX_SEGMENTS = 256
_OWN_IDS = 1 << 48  # above the IDs that lenders choose


class Item(NamedTuple):
    """A value or a marker, and the cursor after it."""

    kind: Literal["value", "restart", "gap", "waiting"]
    cursor: str
    json: bytes = b"null"


@dataclass(slots=True)
class _Segment:
    id: int
    attempt: int  # an index into the task's attempts
    follows_gap: bool = False  # the segment before it was evicted
    data: bytearray = field(default_factory=bytearray)
    saved: int | None = None  # how much of `data` is in the journal; None if the segment itself is not

    def line(self, start: int) -> Line:
        return Line(0, STREAM, f"{self.id} {self.attempt} {self.follows_gap:d} {start}\n{self.data[start:].decode()}")


class StreamLog:
    """The segments of one task, oldest first. The oldest are evicted when all of them exceed `MAX_STREAM`."""

    def __init__(self, lines: Iterable[Line] = ()) -> None:
        self._segments: list[_Segment] = []
        self.restore(lines)

    def __bool__(self) -> bool:
        return bool(self._segments)

    # writing

    def receive(self, id_: int, attempt: int, offset: int, data: bytes) -> int:
        """Add lines that begin at `offset` of a lender's stream. Return the offset to acknowledge.

        Lines are discarded if a later attempt has begun to write. Raises ValueError if they are invalid.
        """
        last = self._segments[-1] if self._segments else None
        if last is None or last.id != id_:
            if last is not None and (attempt < last.attempt or self._find(id_) is not None):
                return min(MAX_STREAM, offset + len(data))
            last = self._open(id_, attempt)
        if offset <= len(last.data):
            self._extend(last, data[len(last.data) - offset :])
        return len(last.data)

    def complete(self, id_: int | None, attempt: int, data: bytes) -> None:
        """Make the log end with the whole stream of the attempt that ends the task. Raises ValueError.

        `id_` is None if that attempt wrote nothing.
        """
        last = self._segments[-1] if self._segments else None
        if id_ is None and (last is None or last.attempt == attempt):
            return
        if id_ is None or (self._find(id_) is not None and last is not None and last.id != id_):
            last = self._open(max(_OWN_IDS, *(one.id + 1 for one in self._segments)), attempt)
        elif last is None or last.id != id_:
            last = self._open(id_, attempt)
        self._extend(last, data[len(last.data) :])

    def _open(self, id_: int, attempt: int) -> _Segment:
        self._segments.append(segment := _Segment(id_, attempt))
        self._evict()
        return segment

    def _extend(self, segment: _Segment, data: bytes) -> None:
        check_lines(data)
        if len(segment.data) + len(data) > MAX_STREAM:
            raise ValueError(f"it exceeds the limit of {MAX_STREAM >> 20} MiB")
        segment.data += data
        if len(self._segments) > 1:
            self._evict()

    def _evict(self) -> None:
        while len(self._segments) > MAX_SEGMENTS or sum(len(one.data) for one in self._segments) > MAX_STREAM:
            del self._segments[0]
            self._segments[0].follows_gap = True

    def _find(self, id_: int) -> int | None:
        if self._segments and self._segments[-1].id == id_:
            return len(self._segments) - 1
        return next((index for index, one in enumerate(self._segments) if one.id == id_), None)

    # storage

    def lines(self) -> tuple[Line, ...]:
        return tuple(segment.line(0) for segment in self._segments)

    @property
    def has_unsaved_restart(self) -> bool:
        return len(self._segments) > 1 and self._segments[-1].saved is None

    def take_unsaved(self) -> tuple[Line, ...]:
        """Return what was added since the last call."""
        lines = tuple(one.line(one.saved or 0) for one in self._segments if one.saved != len(one.data))
        for segment in self._segments:
            segment.saved = len(segment.data)
        return lines

    def restore(self, lines: Iterable[Line]) -> None:
        """Load stored lines. A line may be repeated."""
        for line in lines:
            if line.kind != STREAM:
                continue
            head, _, text = line.text.partition("\n")
            id_, attempt, follows_gap, start = map(int, head.split())
            index = self._find(id_)
            if index is None and start:
                continue
            segment = self._open(id_, attempt) if index is None else self._segments[index]
            if start <= len(segment.data):
                segment.data += text.encode()[len(segment.data) - start :]
            segment.saved, segment.follows_gap = len(segment.data), segment.follows_gap or bool(follows_gap)
            self._evict()

    # reading

    @property
    def end(self) -> str:
        """The cursor after the last item."""
        return f"{self._segments[-1].id:x}-{len(self._segments[-1].data)}" if self._segments else ""

    def size_of(self, id_: int) -> int:
        """Return how many bytes of a lender's stream have arrived."""
        return 0 if (index := self._find(id_)) is None else len(self._segments[index].data)

    def read(self, after: str) -> Iterator[Item]:
        """Yield the items after a cursor. Raises ValueError if the cursor is in the middle of a value."""
        if not self._segments:
            return
        name, _, offset = after.partition("-")
        index = self._find(int(name, 16)) if name else None
        if index is None and (after or self._segments[0].follows_gap):
            yield Item("gap", f"{self._segments[0].id:x}")
        start = None if index is None or not offset else int(offset)
        for segment in self._segments[index:]:
            if start is None and (segment.attempt or segment.follows_gap or segment is not self._segments[0]):
                yield Item("restart", f"{segment.id:x}-0")
            yield from _values(segment, start or 0)
            start = None


def _values(segment: _Segment, start: int) -> Iterator[Item]:
    data = segment.data
    if 0 < start <= len(data) and data[start - 1] != ord("\n"):
        raise ValueError("it is in the middle of a value")
    while (end := data.find(b"\n", start)) >= 0:
        cursor = f"{segment.id:x}-{end + 1}"
        yield Item("value", cursor, bytes(data[start:end])) if end > start else Item("restart", cursor)
        start = end + 1
