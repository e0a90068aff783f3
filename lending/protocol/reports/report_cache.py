"""A two-level LRU cache of other members' reports.

The warm level holds each entry in encoded form. The hot level also holds the decoded values of the most recently read
entries. Each level has a size limit in bytes.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any, NamedTuple

from msgspec import Struct

from wire import cbor
from wire.ids import PeerId
from wire.time import Instant

HOT_BYTES = 1_000_000
WARM_BYTES = 10_000_000
_ENTRY_BYTES = 256  # the overhead of an entry
_DECODED = 16  # a decoded value takes about this many times its encoded size


class Cached(NamedTuple):
    """A cached value and its arrival time."""

    value: Any
    at: Instant


class _Level:
    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._entries: dict[Hashable, tuple[Cached, int]] = {}  # with their sizes, the least recently used first
        self.size = 0

    def get(self, key: Hashable) -> Cached | None:
        if key not in self._entries:
            return None
        entry = self._entries[key] = self._entries.pop(key)
        return entry[0]

    def put(self, key: Hashable, cached: Cached, size: int) -> None:
        self.drop(key)
        if size <= self._capacity:
            self._entries[key] = cached, size
            self.size += size
        while self.size > self._capacity:
            self.drop(next(iter(self._entries)))

    def drop(self, key: Hashable) -> None:
        if key in self._entries:
            self.size -= self._entries.pop(key)[1]


class ReportCache:
    """Caches the latest report part of each type from each peer."""

    def __init__(self, hot_bytes: int = HOT_BYTES, warm_bytes: int = WARM_BYTES) -> None:
        self.hot = _Level(hot_bytes)
        self.warm = _Level(warm_bytes)

    def put(self, peer: PeerId, value: Struct, now: Instant) -> None:
        key, raw = (peer, type(value)), cbor.encode_struct(value)
        self.hot.drop(key)
        self.warm.put(key, Cached(raw, now), _ENTRY_BYTES + len(raw))

    def get(self, peer: PeerId, kind: type[Struct]) -> Cached | None:
        key = peer, kind
        hot, warm = self.hot.get(key), self.warm.get(key)
        if hot is None and warm is not None:
            hot = Cached(cbor.decode_as(warm.value, kind), warm.at)
            self.hot.put(key, hot, _ENTRY_BYTES + _DECODED * len(warm.value))
        return hot

    def drop(self, peer: PeerId, kind: type[Struct]) -> None:
        self.hot.drop((peer, kind))
        self.warm.drop((peer, kind))
