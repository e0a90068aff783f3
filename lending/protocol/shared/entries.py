"""The contents of the shared log: changes to the fleet's state, each split into one or more entries.

An entry is one byte with the change's kind and two flags, followed by a part of the change. A change whose last part
is missing, because its leader was replaced, never happened.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import IntEnum
from typing import NamedTuple

from msgspec import msgpack

from wire.types import KIB

PART_BYTES = 512 * KIB
_FIRST, _LAST, _KIND = 0x80, 0x40, 0x3F

Record = tuple[int, bytes]  # the kind and body of a journal record

_RECORDS = msgpack.Decoder(list[Record])


class ChangeKind(IntEnum):
    """The kinds of changes. The numbers are stored on disk."""

    RECORDS = 1  # the next records of the borrower's journal
    SNAPSHOT = 2  # records that replace all earlier ones
    ARCHIVE = 3  # a `WriteArchive`, which every voter applies to its own archive
    DIRECTORIES = 4  # the concatenated root hashes of saved progress, which every voter fetches from the leader


class Change(NamedTuple):
    """A complete change, with the indexes of its first and last entries."""

    kind: int
    data: bytes
    first: int
    last: int


def split_change(kind: ChangeKind, data: bytes) -> Iterator[bytes]:
    """Yield the entries for one change."""
    for start in range(0, max(1, len(data)), PART_BYTES):
        flags = (_FIRST if start == 0 else 0) | (_LAST if start + PART_BYTES >= len(data) else 0)
        yield bytes([kind | flags]) + data[start : start + PART_BYTES]


class ChangeReader:
    """Reassembles changes from entries, which must be added in order."""

    def __init__(self) -> None:
        self._parts: list[bytes] = []
        self._first = self._next = 0

    def add(self, index: int, entry: bytes) -> Change | None:
        """Return the change that this entry completes, if any. The log's own entries are empty, and are skipped."""
        if index != self._next:
            self._parts = []
        self._next = index + 1
        if not entry:
            return None
        if entry[0] & _FIRST:
            self._parts, self._first = [], index
        elif not self._parts:
            return None
        self._parts.append(entry[1:])
        if not entry[0] & _LAST:
            return None
        parts, self._parts = self._parts, []
        return Change(entry[0] & _KIND, b"".join(parts), self._first, index)


def encode_records(records: Iterable[Record]) -> bytes:
    return msgpack.encode(list(records))


def replay_journal(entries: Iterable[tuple[int, bytes]]) -> list[Record]:
    """Return the borrower's records: those of the last complete snapshot, and all that follow it."""
    reader, changes = ChangeReader(), list[bytes]()
    for index, entry in entries:
        if (change := reader.add(index, entry)) is None:
            continue
        if change.kind == ChangeKind.SNAPSHOT:
            changes = [change.data]
        elif change.kind == ChangeKind.RECORDS:
            changes.append(change.data)
    return [record for data in changes for record in _RECORDS.decode(data)]
