"""Reads a swarm's data by merging the logs of all its terms into one namespace.

A register's value is the write with the greatest (term, hlc, dot). The term is compared first, so that a fenced old
queen cannot win because its clock is ahead. A deletion in a newer term leaves a tombstone, which is ordered like a
write.

A set contains each element that some term added, unless a newer term observed and removed it. A removal lists the
dots (write IDs) that it observed. Each listed dot also covers the earlier writes to that element in the dot's term,
so a partial or truncated log cannot bring back a removed element.

Data from before a fork stays readable, and is marked as forked.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import groupby

from crdt.ops import ELEMENTS, REMOVALS, Author, Dot, Entry, decode_entry, element_path, key_path
from crdt.owner_log import Flag, OwnerLog
from wire.ids import SwarmId


@dataclass(frozen=True, slots=True)
class Value:
    """The result of a read: the value, the dot and timestamp of its write, and whether its log has forked."""

    value: bytes
    dot: Dot
    hlc: int
    forked: bool


class Namespace:
    """Holds all owner logs, and reads each swarm's data across its terms."""

    def __init__(self) -> None:
        self.logs: dict[Author, OwnerLog] = {}
        self.dirty: dict[Author, None] = {}  # the logs that changed since their last snapshot
        self._authors: dict[SwarmId, list[Author]] = {}  # newest term first
        self._indexed = 0  # the number of logs in `_authors`; a log is never removed

    def swarms(self) -> list[SwarmId]:
        """Return the swarms that have a log, in ascending order."""
        return sorted({author.swarm: None for author in self.logs})

    def get(self, swarm: SwarmId, collection: str, key: str) -> Value | None:
        """Return the value of the register at (collection, key) in `swarm`'s namespace, if any."""
        found = _newest(self._terms(swarm), key_path(collection, key))
        return None if found is None else _value(*found)

    def items(
        self, swarm: SwarmId, collection: str, prefix: str = "", after: str | None = None
    ) -> Iterator[tuple[str, Value]]:
        """Yield a collection's registers whose key starts with `prefix` and sorts after `after`, in key order."""
        logs = self._terms(swarm)
        for key, _ in groupby(heapq.merge(*(log.keys(collection).matching(prefix, after) for log in logs))):
            if found := _newest(logs, key_path(collection, key)):
                yield key, _value(*found)

    def elements(self, swarm: SwarmId, collection: str, key: str) -> list[bytes]:
        """Return the sorted elements of the set at (collection, key)."""
        present: dict[bytes, None] = {}
        removed: dict[bytes, list[tuple[int, int, int]]] = {}  # by path, the dots that newer terms removed
        for log in self._terms(swarm):
            for path, raw in log.entries.items():
                entry = decode_entry(raw, log.author.term)
                op = entry.op
                if op.kind not in ELEMENTS or (op.collection, op.key) != (collection, key):
                    continue
                if op.kind in REMOVALS:
                    removed.setdefault(path, []).extend(op.observed)
                elif not _covered(entry.dot, removed.get(path, ())):
                    present[_value(entry, log).value] = None
        return sorted(present)

    def observed(
        self, author: Author, collection: str, key: str, element: bytes | None = None
    ) -> tuple[tuple[int, int, int], ...]:
        """Return the dots (write IDs) of earlier terms' writes to a key or set element.

        Only writes by `author`'s swarm are considered.

        An op by `author` that removes the key or element must list these dots.
        """
        path = key_path(collection, key) if element is None else element_path(collection, key, element)
        older = [log for log in self._terms(author.swarm) if log.author.term < author.term]
        found = [decode_entry(log.entries[path], log.author.term) for log in older if path in log.entries]
        return tuple(
            (entry.dot.term, entry.dot.seq, entry.dot.place)
            for entry in reversed(found)
            if entry.op.kind not in REMOVALS
        )

    def _terms(self, swarm: SwarmId) -> list[OwnerLog]:
        """Return the swarm's logs, newest term first."""
        if self._indexed != len(self.logs):
            self._authors, self._indexed = {}, len(self.logs)
            for author in sorted(self.logs, reverse=True):
                self._authors.setdefault(author.swarm, []).append(author)
        return [self.logs[author] for author in self._authors.get(swarm, ())]


def _newest(logs: Iterable[OwnerLog], path: bytes) -> tuple[Entry, OwnerLog] | None:
    for log in logs:
        raw = log.entries.get(path)
        if raw is not None:
            entry = decode_entry(raw, log.author.term)
            return None if entry.op.kind in REMOVALS else (entry, log)
    return None


def _covered(dot: Dot, observed: Iterable[tuple[int, int, int]]) -> bool:
    return any(dot.term == seen[0] and dot <= seen for seen in observed)


def _value(entry: Entry, log: OwnerLog) -> Value:
    assert entry.op.value is not None, "only deletions may omit the value"
    return Value(entry.op.value, entry.dot, entry.hlc, log.flag is Flag.FORKED)
