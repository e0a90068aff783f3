"""Stores a light snapshot of the state at the end of each epoch, using delta compression.

A long-running federation has hundreds of epochs. Their states differ in only a few rows, so all the compressed
snapshots take little more space than a single one. Every 64th snapshot is compressed independently, so that any
snapshot can be read quickly.

    ends.note(height, epoch, position, snapshot)
    ends.snapshot(ends.next(height))
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from operator import attrgetter

import zstandard
from msgspec import Struct

from consensus.fields import Natural

_SPAN = 64


class EpochEnd(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The end of an epoch. `position` is the index of the epoch's last block in the list of stored records."""

    height: Natural
    epoch: Natural
    position: Natural
    packed: bytes


class EpochEnds:
    """An append-only list of epoch ends, in block order."""

    def __init__(self, turns: Iterable[EpochEnd] = ()) -> None:
        self._ends = list(turns)
        self._read = -1, b""  # the index and content of the snapshot that was read last

    def copy(self) -> EpochEnds:
        twin = EpochEnds(self._ends)
        twin._read = self._read
        return twin

    def note(self, height: int, epoch: int, position: int, snapshot: bytes) -> None:
        """Record that the block at `height` ended `epoch`. `snapshot` is the state before that block."""
        place = len(self._ends)
        before = self._snapshot(place - 1) if place % _SPAN else b""
        packed = zstandard.ZstdCompressor(dict_data=_dictionary(before)).compress(snapshot)
        packed = bytes(memoryview(packed))  # the library's result keeps a buffer as large as the input
        self._ends.append(EpochEnd(height, epoch, position, packed))
        self._read = place, snapshot

    def between(self, after: int, until: int) -> list[EpochEnd]:
        """Return the epoch ends above the height `after`, up to and including `until`."""
        return self._ends[self._index(after + 1) : self._index(until + 1)]

    def next(self, height: int) -> EpochEnd | None:
        """Return the end of the epoch that contains `height`; None if it has not ended."""
        place = self._index(height)
        return self._ends[place] if place < len(self._ends) else None

    def snapshot(self, turn: EpochEnd) -> bytes:
        """Return the snapshot of the state before the epoch's last block."""
        return self._snapshot(self._index(turn.height))

    def _index(self, height: int) -> int:
        return bisect_left(self._ends, height, key=attrgetter("height"))

    def _snapshot(self, place: int) -> bytes:
        at, snapshot = self._read
        if not place - place % _SPAN <= at <= place:
            at, snapshot = place - place % _SPAN - 1, b""
        for turn in self._ends[at + 1 : place + 1]:
            snapshot = zstandard.ZstdDecompressor(dict_data=_dictionary(snapshot)).decompress(turn.packed)
        self._read = place, snapshot
        return snapshot


def _dictionary(snapshot: bytes) -> zstandard.ZstdCompressionDict | None:
    """Build a zstd dictionary from `snapshot`, for compressing the next snapshot.

    Return None if `snapshot` is empty.
    """
    return zstandard.ZstdCompressionDict(snapshot, dict_type=zstandard.DICT_TYPE_RAWCONTENT) if snapshot else None
