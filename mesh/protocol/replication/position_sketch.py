"""A fixed-size summary of any number of cursor positions, from which a few differences can be recovered.

The summary is an invertible Bloom lookup table. Each position is packed into an integer with a checksum, and XORed
into four cells. XORing two tables cancels the positions that they share. A cell that is left with one position is
recognized by its checksum, and removing that position from its other cells uncovers further positions.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable
from typing import NamedTuple

from wire.ids import sha256

_GROUPS, _GROUP = 4, 12  # a position has one cell in each group
_CELLS = _GROUPS * _GROUP
_WIDEST = 36  # bytes of a cell
_U32, _U64 = 1 << 32, 1 << 64


class Position(NamedTuple):
    """A subscriber's position in one swarm's messages.

    `number` is the next message to read in `term`. That message is in the batch with timestamp `stamp`, or in a later
    batch.
    """

    term: int = 0
    stamp: int = 0
    number: int = 0


Row = tuple[str, Position]  # a swarm's short ID (16 hex digits), and the position in its messages


class PositionSketch:
    """A summary of a set of rows."""

    def __init__(self, cells: Iterable[int] = (0,) * _CELLS) -> None:
        self._cells = list(cells)

    def __str__(self) -> str:
        width = max(self._cells).bit_length() // 8 + 1
        return base64.urlsafe_b64encode(b"".join(cell.to_bytes(width) for cell in self._cells)).decode()

    @staticmethod
    def parse(text: str) -> PositionSketch:
        """Read a sketch from its text. Raises ValueError."""
        raw = base64.urlsafe_b64decode(text)
        width, rest = divmod(len(raw), _CELLS)
        if rest or not 0 < width <= _WIDEST + 1:
            raise ValueError("wrong length")
        return PositionSketch(int.from_bytes(raw[at : at + width]) for at in range(0, len(raw), width))

    def copy(self) -> PositionSketch:
        return PositionSketch(self._cells)

    def toggle(self, row: Row) -> None:
        """Add `row` to the set, or remove it if it is already there."""
        packed, cells = _pack(row)
        for cell in cells:
            self._cells[cell] ^= packed

    def compare(self, other: PositionSketch) -> tuple[list[Row], bool]:
        """Return the rows that are in only one of the two sets, and whether that list is complete.

        It is almost always complete if there are up to about 20 such rows.
        """
        rest = PositionSketch(mine ^ theirs for mine, theirs in zip(self._cells, other._cells, strict=True))
        rows: list[Row] = []
        while len(rows) < _CELLS and (row := next(filter(None, map(_unpack, filter(None, rest._cells))), None)):
            rows.append(row)
            rest.toggle(row)
        return rows, not any(rest._cells)


def _pack(row: Row) -> tuple[int, list[int]]:
    """Return a row as an integer that ends in a checksum, and the indexes of its cells."""
    name, (term, stamp, number) = row
    packed = ((term * _U64 + stamp) * _U64 + number) * _U64 + int(name, 16)
    digest = sha256(b"%x" % packed)
    cells = [group * _GROUP + digest[group] % _GROUP for group in range(_GROUPS)]
    return packed * _U32 + int.from_bytes(digest[-4:]), cells


def _unpack(cell: int) -> Row | None:
    """Return the row in a cell, or None if the cell contains several."""
    rest, name = divmod(cell // _U32, _U64)
    rest, number = divmod(rest, _U64)
    row = f"{name:016x}", Position(*divmod(rest, _U64), number)
    return row if _pack(row)[0] == cell else None
