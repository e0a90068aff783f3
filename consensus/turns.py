"""How things stood as each epoch ended: a light snapshot for each, kept as what it changed against the one before.

A federation that has lived for months has hundreds of epochs, and their states differ in a few rows: so all of them
take hardly more room than one. Each 64th stands by itself, so that none takes long to read.

    turns.note(height, epoch, position, snapshot)   # the block of `height` ended it; `position` is that of its record
    turns.snapshot(turn)
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from operator import attrgetter

import zstandard
from msgspec import Struct

from consensus.fields import Natural

_SPAN = 64


class Turn(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The end of an epoch. `position` is that of the record of its last block, counted from the genesis on."""

    height: Natural
    epoch: Natural
    position: Natural
    packed: bytes


class Turns:
    """Grows at its end, in the order of the blocks."""

    def __init__(self, turns: Iterable[Turn] = ()) -> None:
        self._turns = list(turns)
        self._read = -1, b""  # the place of the snapshot that was asked for last, and the snapshot

    def copy(self) -> Turns:
        """The same, to grow on its own."""
        twin = Turns(self._turns)
        twin._read = self._read
        return twin

    def note(self, height: int, epoch: int, position: int, snapshot: bytes) -> None:
        """The block of `height` ended `epoch`, and `snapshot` is of the state before it."""
        place = len(self._turns)
        before = self._snapshot(place - 1) if place % _SPAN else b""
        packed = zstandard.ZstdCompressor(dict_data=_dictionary(before)).compress(snapshot)
        self._turns.append(Turn(height, epoch, position, packed))
        self._read = place, snapshot

    def between(self, after: int, until: int) -> list[Turn]:
        """Those behind the height `after`, up to that of `until`."""
        return self._turns[self._place(after + 1) : self._place(until + 1)]

    def next(self, height: int) -> Turn | None:
        """The end of the epoch that the block of `height` belongs to; None where that has not ended."""
        place = self._place(height)
        return self._turns[place] if place < len(self._turns) else None

    def snapshot(self, turn: Turn) -> bytes:
        """How things stood before the last block of that epoch."""
        return self._snapshot(self._place(turn.height))

    def _place(self, height: int) -> int:
        return bisect_left(self._turns, height, key=attrgetter("height"))

    def _snapshot(self, place: int) -> bytes:
        at, snapshot = self._read
        if not place - place % _SPAN <= at <= place:
            at, snapshot = place - place % _SPAN - 1, b""
        for turn in self._turns[at + 1 : place + 1]:
            snapshot = zstandard.ZstdDecompressor(dict_data=_dictionary(snapshot)).decompress(turn.packed)
        self._read = place, snapshot
        return snapshot


def _dictionary(snapshot: bytes) -> zstandard.ZstdCompressionDict | None:
    """What a snapshot is packed against."""
    return zstandard.ZstdCompressionDict(snapshot, dict_type=zstandard.DICT_TYPE_RAWCONTENT) if snapshot else None
