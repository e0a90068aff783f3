"""The contents of the shared log: changes to the fleet's state, each split into one or more entries.

An entry is one byte with the change's kind and two flags, followed by a part of the change. A change whose last part
is missing, because its leader was replaced, never happened.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from itertools import chain
from typing import NamedTuple

from msgspec import Raw, msgpack

from mesh.protocol.effects import RecordKind
from wire import cbor
from wire.types import KIB, MIB

PART_BYTES = 512 * KIB
STEP_BYTES = 8 * MIB  # the most that a leader reads or appends in one step, so that its heartbeats continue
_RECORD_COST = 4 * KIB  # restoring a small record takes as long as copying this much
_FIRST, _LAST, _KIND = 0x80, 0x40, 0x3F

Record = tuple[int, bytes]  # the kind and body of a journal record

_RECORD, _RAW_RECORDS = msgpack.Decoder(Record), msgpack.Decoder(list[Raw])
_ARRAY_32 = b"\xdd"  # MessagePack's marker of an array whose length follows in four bytes


class ChangeKind(IntEnum):
    """The kinds of changes. The numbers are stored on disk."""

    RECORDS = 1  # the next records of the borrower's journal
    SNAPSHOT = 2  # records that replace all earlier ones
    ARCHIVE = 3  # a `WriteArchive`, which every voter applies to its own archive
    DIRECTORIES = 4  # the concatenated root hashes of directories, which every voter fetches from the leader
    TASK_FILES = 5  # the same for the files of accepted tasks, which every voter must have


class Change(NamedTuple):
    """A complete change, with the indexes of its first and last entries."""

    kind: int
    entries: Sequence[bytes]
    first: int
    last: int

    @property
    def data(self) -> bytes:
        return b"".join(memoryview(entry)[1:] for entry in self.entries)

    @property
    def size(self) -> int:
        return sum(map(len, self.entries))


def split_change(kind: ChangeKind, data: bytes) -> Iterator[bytes]:
    """Yield the entries for one change."""
    return _split(kind, [data])


def split_snapshot(records: Sequence[Record]) -> Iterator[bytes]:
    """Yield the entries for a snapshot. Each is encoded only when it is needed."""
    return _split(ChangeKind.SNAPSHOT, chain([_ARRAY_32 + len(records).to_bytes(4)], map(msgpack.encode, records)))


def restored_entry() -> bytes:
    """Return the entry which tells the next leader that the log may be outdated (see `restored.py`)."""
    (entry,) = split_change(ChangeKind.RECORDS, encode_records([(int(RecordKind.RESTORED), cbor.encode(True))]))
    return entry


def _split(kind: ChangeKind, pieces: Iterable[bytes]) -> Iterator[bytes]:
    flags, rest = _FIRST, bytearray()
    for piece in pieces:
        rest += piece
        while len(rest) > PART_BYTES:
            yield bytes([kind | flags]) + rest[:PART_BYTES]
            del rest[:PART_BYTES]
            flags = 0
    yield bytes([kind | flags | _LAST]) + rest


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
        self._parts.append(entry)
        if not entry[0] & _LAST:
            return None
        parts, self._parts = self._parts, []
        return Change(entry[0] & _KIND, parts, self._first, index)


def encode_records(records: Iterable[Record]) -> bytes:
    return msgpack.encode(list(records))


def journal_in(entries: Iterable[tuple[int, bytes]]) -> list[Change]:
    """Return the last complete snapshot, if any, and the changes that follow it. This copies no data."""
    reader, changes = ChangeReader(), list[Change]()
    for index, entry in entries:
        if (change := reader.add(index, entry)) is not None:
            if change.kind == ChangeKind.SNAPSHOT:
                changes.clear()
            changes.append(change)
    return changes


def records_in(journal: Iterable[Change]) -> Iterator[Record | None]:
    """Yield the borrower's records, and None whenever `STEP_BYTES` have been processed."""
    spent = 0
    for record, cost in _decode(journal):
        if record is not None:
            yield record
        if (spent := spent + cost) >= STEP_BYTES:
            spent = 0
            yield None


def _decode(journal: Iterable[Change]) -> Iterator[tuple[Record | None, int]]:
    for change in journal:
        if change.kind in (ChangeKind.SNAPSHOT, ChangeKind.RECORDS):
            data = bytearray()
            for entry in change.entries:
                data += memoryview(entry)[1:]
                yield None, len(entry)
            for raw in _RAW_RECORDS.decode(data):
                yield _RECORD.decode(raw), len(raw) + _RECORD_COST


def replay_journal(entries: Iterable[tuple[int, bytes]]) -> list[Record]:
    """Return the borrower's records: those of the last complete snapshot, and all that follow it."""
    return list(filter(None, records_in(journal_in(entries))))
