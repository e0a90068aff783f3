"""The ring buffer of a swarm's newest messages, stored in the `messages` collection of its log.

Each entry is a *chunk*: consecutive messages on one topic.

    key    first (12 hex digits) ‖ count (4) ‖ offset (12) ‖ topic
    value  a JSON array of `count` values

`first` is the number of the chunk's first message, counted from 0 within a term. `offset` is the total size of all
earlier chunks. The publisher deletes the oldest chunks as it adds new ones. Nodes that do not know the collection
replicate it like any other.

Readers order chunks by batch timestamp, because every node validates these timestamps. Message numbers are used only
to detect gaps. A publisher that reuses or skips numbers therefore causes only a gap in its own messages.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import NamedTuple

import msgspec

from crdt.ops import Op, OpKind, decode_entry, key_path, stamp_of
from crdt.owner_log import Limits, OwnerLog
from zenmesh.common.message_limits import MAX_MESSAGE
from zenmesh.common.nesting import MAX_NESTING, check_nesting

COLLECTION = "messages"
CHUNK_OVERHEAD = 200  # bytes that an entry adds to its value, at most

_KEY = re.compile(r"([0-9a-f]{12})([0-9a-f]{4})([0-9a-f]{12})(.+)", re.DOTALL)
_ARRAY = msgspec.json.Decoder(list[msgspec.Raw])


class Chunk(NamedTuple):
    """A stored chunk, with its value still encoded in `entry`."""

    key: str
    first: int
    end: int  # the number of the next message
    offset: int
    topic: str
    stamp: int
    entry: bytes

    def values(self) -> list[msgspec.Raw] | None:
        """Return the messages, or None if the chunk is malformed. A member may write any bytes to its log."""
        try:
            values = split_array(self._array())
        except ValueError:
            return None
        return values if len(values) == self.end - self.first else None

    def next_offset(self) -> int:
        return self.offset + len(self._array()) + CHUNK_OVERHEAD

    def _array(self) -> bytes:
        return decode_entry(self.entry, 0).op.value or b""


def split_array(text: bytes) -> list[msgspec.Raw]:
    """Return the JSON text of each element of an array. Raises ValueError."""
    try:
        text.decode()
        values = _ARRAY.decode(text)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(str(error)) from error
    for value in values:
        if len(value) > MAX_NESTING:
            check_nesting(bytes(value))
    return values


def pack(values: Sequence[msgspec.Raw]) -> Iterator[tuple[int, bytes]]:
    """Group messages into JSON arrays that each fit into one entry. Yield (message count, JSON text) for each."""
    start, size = 0, 0
    for index, length in enumerate(map(len, values)):
        if size + length > MAX_MESSAGE:
            yield index - start, msgspec.json.encode(values[start:index])
            start, size = index, 0
        size += length + 1
    yield len(values) - start, msgspec.json.encode(values[start:])


def newest_first(log: OwnerLog) -> Iterator[Chunk]:
    return _chunks(log, reversed(log.keys(COLLECTION)))


def oldest_first(log: OwnerLog) -> Iterator[Chunk]:
    return _chunks(log, log.keys(COLLECTION).matching(""))


def _chunks(log: OwnerLog, keys: Iterator[str]) -> Iterator[Chunk]:
    for key in keys:
        if found := _KEY.fullmatch(key):
            entry, first = log.entries[key_path(COLLECTION, key)], int(found[1], 16)
            yield Chunk(key, first, first + int(found[2], 16), int(found[3], 16), found[4], stamp_of(entry), entry)


def append(
    log: OwnerLog | None, limits: Limits, arrays: Sequence[tuple[str, int, bytes]]
) -> tuple[list[Op], list[Op]]:
    """Return (delete ops, put ops) that evict old chunks from the ring and append `arrays` to it.

    Each item of `arrays` is a (topic, message count, JSON text) tuple. The ring uses at most a quarter of the log's
    quota, and at most half of the space that the other collections leave free.
    """
    newest = next(newest_first(log), None) if log else None
    first, offset = (newest.end, newest.next_offset()) if newest else (0, 0)
    puts = []
    for topic, count, array in arrays:
        puts.append(Op(COLLECTION, f"{first:012x}{count:04x}{offset:012x}{topic}", OpKind.PUT, array, ()))
        first, offset = first + count, offset + len(array) + CHUNK_OVERHEAD
    if log is None or newest is None:
        return [], puts
    stored = len(log.keys(COLLECTION))
    ring_bytes = newest.next_offset() - next(oldest_first(log)).offset
    most_chunks = _share(limits.entries_per_owner, len(log.entries) - stored)
    most_bytes = _share(limits.bytes_per_owner, log.size - ring_bytes)
    deletions: list[Op] = []
    for chunk in islice(oldest_first(log), stored - 1):  # the newest chunk stays, because it holds the numbering
        if stored + len(puts) - len(deletions) <= most_chunks and offset - chunk.offset <= most_bytes:
            break
        deletions.append(Op(COLLECTION, chunk.key, OpKind.DEL, None, ()))
    return deletions, puts


def _share(quota: int, used_by_others: int) -> int:
    return min(quota // 4, (quota - used_by_others) // 2)
