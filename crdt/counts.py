"""One swarm's contribution to a shared counter, as stored in that swarm's log.

A contribution consists of the amounts that the swarm has added, and the amounts that it has removed by deleting the
counter.

A swarm writes only its own totals, so it cannot change another swarm's. The counter's value is the sum over all logs.
Deleting the counter subtracts the amounts that the deleting swarm had seen, so concurrent additions survive.

Totals are kept per *actor* (`crdt.counters`), which is identified by a swarm, a term, and the stamp of the actor's
first change. A faulty log could claim to have removed more than an actor ever added, which would cancel that actor's
future additions. In that case, the actor's swarm switches to a new actor.

    entry = CBOR [PNCounter added, PNCounter taken, removed, ids, marks?]

`ids` makes additions idempotent. A user can give an addition an idempotency key, and `ids` holds the hash prefixes of
the most recent keys, concatenated. An addition whose key is already listed is not applied again.

Deleting the counter also forgets the keys of the additions that it removed. `marks` identifies these additions: for
each key, it holds the log's *volume* (the sum of its increments and decrements, without their signs) just after that
addition. A deletion always removes a log's oldest additions, so a key is forgotten once the volume that has been
removed from the log reaches the key's mark. Marks never affect the counter's value.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Annotated

from msgspec import Meta, Struct

from crdt.counters import MAX_COUNTER, Actor, GCounter, PNCounter
from crdt.ops import Author
from wire import cbor
from wire.errors import DecodeError
from wire.ids import sha256

MAX_IDS = 512

_ID = 8  # bytes


class _Entry(Struct, frozen=True, array_like=True):
    added: bytes
    taken: bytes
    removed: bool
    ids: Annotated[bytes, Meta(max_length=MAX_IDS * _ID)]


class _MarkedEntry(_Entry, frozen=True, array_like=True):
    marks: Annotated[bytes, Meta(max_length=MAX_IDS * 9 + 3)] = b""  # a CBOR array, wrapped to count as one item


@dataclass(frozen=True, slots=True)
class Count:
    """One log's contribution to a shared counter. `removed` is true if the log's last change deleted the counter."""

    added: PNCounter = field(default_factory=PNCounter)
    taken: PNCounter = field(default_factory=PNCounter)
    removed: bool = False
    ids: bytes = b""
    marks: tuple[int, ...] = ()  # one for each ID

    def add(self, author: Author, amount: int, taken: PNCounter, stamp: int, id_: bytes) -> Count:
        """Return a copy of this count with `amount` added. The amount may be negative.

        `taken` contains the amounts that all logs together have removed from the counter.

        Raises:
            UsageError: the total exceeds 63 bits.
        """
        added = self.added
        if amount:
            within = [actor for actor in _actors(added) if _covers(added, taken, actor)]
            actor = max(within, default=Actor(_name(author) + stamp.to_bytes(8, "big")))
            added = added.join(added.add(actor, amount))
        forgotten = self._count_forgotten(taken)
        ids, marks = self.ids[forgotten * _ID :], self.marks[forgotten:]
        if id_:
            ids, marks = (ids + id_)[-MAX_IDS * _ID :], (*marks, _volume(added, added))[-MAX_IDS:]
        return replace(self, added=added, removed=False, ids=ids, marks=marks)

    def remembers(self, id_: bytes, taken: PNCounter) -> bool:
        """Return True if this log has a recent addition with the ID `id_` that is not among the `taken` amounts."""
        return id_ in self.ids and id_ in self.remembered_ids(taken)

    def remembered_ids(self, taken: PNCounter) -> bytes:
        """Return the IDs of the recent additions that are not among the `taken` amounts."""
        return self.ids[self._count_forgotten(taken) * _ID :]

    def _count_forgotten(self, taken: PNCounter) -> int:
        """Return how many of the oldest IDs belong to additions that have been removed."""
        removed = _volume(self.added, taken)
        return bisect_right(self.marks, removed) if removed else 0

    def encode(self) -> bytes:
        marks = [cbor.encode(list(self.marks))] if self.marks else []
        return cbor.encode([self.added.encode(), self.taken.encode(), self.removed, self.ids, *marks])

    @staticmethod
    def decode(raw: bytes, author: Author) -> Count:
        """Decode `author`'s counter entry. Raises DecodeError if it is malformed or has another author's totals."""
        entry = cbor.decode_as(raw, _Entry)
        added = PNCounter.decode(entry.added)
        if not all(actor.startswith(_name(author)) for actor in _actors(added)):
            raise DecodeError("counter entry contains another swarm's totals")
        marks = _read_marks(raw) if entry.ids else ()
        if len(marks) != len(entry.ids) // _ID:  # without marks, the IDs last until all additions are removed
            marks = (_volume(added, added),) * (len(entry.ids) // _ID)
        return Count(added, PNCounter.decode(entry.taken), entry.removed, entry.ids, marks)


def _read_marks(raw: bytes) -> tuple[int, ...]:
    """Return an entry's marks, if it has valid ones. Invalid marks do not invalidate the entry."""
    try:
        return tuple(cbor.convert(cbor.decode(cbor.decode_as(raw, _MarkedEntry).marks), list[int]))
    except DecodeError:
        return ()


def id_of(name: str) -> bytes:
    """Return the hash prefix that is stored for an addition's idempotency key."""
    return sha256(name.encode())[:_ID]


def taken_of(counts: Iterable[Count]) -> PNCounter:
    """Merge the amounts that each log has removed from the counter into one `PNCounter`."""
    taken = PNCounter()
    for count in counts:
        if _actors(count.taken):
            taken = taken.join(count.taken)
    return taken


def added_of(counts: Iterable[Count]) -> PNCounter:
    """Merge the amounts that each log has added to the counter into one `PNCounter`."""
    added = PNCounter()
    for count in counts:
        added = added.join(count.added)
    return added


def total_of(counts: Iterable[Count]) -> int:
    """Return the counter's value: the sum of all additions that no log has removed."""
    counts = list(counts)
    taken = taken_of(counts)
    return sum(_left(c.added.up, taken.up) - _left(c.added.down, taken.down) for c in counts)


def _left(added: GCounter, taken: GCounter) -> int:
    return sum(max(total - taken[actor], 0) for actor, total in added.totals.items())


def _volume(added: PNCounter, within: PNCounter) -> int:
    """Return the unsigned sum of the increments and decrements in `added` that `within` also contains."""
    sides = (added.up, within.up), (added.down, within.down)
    return min(sum(own.value - _left(own, other) for own, other in sides), MAX_COUNTER)


def _covers(added: PNCounter, taken: PNCounter, actor: Actor) -> bool:
    """Return True if no more has been removed from `actor`'s totals than the actor has added.

    `taken` contains the removed amounts, and `added` contains the added amounts.
    """
    sides = (added.up, taken.up), (added.down, taken.down)
    return all(took[actor] <= own[actor] for own, took in sides)


def _actors(counter: PNCounter) -> dict[Actor, int]:
    return {**counter.up.totals, **counter.down.totals}


def _name(author: Author) -> bytes:
    """Return the prefix shared by all of `author`'s actor IDs: the swarm ID followed by the term."""
    return author.swarm + author.term.to_bytes(8, "big")
