"""One swarm's contribution to a shared counter, as stored in that swarm's log.

A contribution consists of the amounts that the swarm has added, and the amounts that it has removed by deleting the
counter.

A swarm writes only its own totals, so it cannot change another swarm's. The counter's value is the sum over all logs.
Deleting the counter subtracts the amounts that the deleting swarm had seen, so concurrent additions survive.

Totals are kept per *actor* (`crdt.types.dots`), which is identified by a swarm, a term, and the stamp of the actor's
first change. A faulty log could claim to have removed more than an actor ever added, which would cancel that actor's
future additions. In that case, the actor's swarm switches to a new actor.

    entry = CBOR [PNCounter added, PNCounter taken, removed, ids]

`ids` makes additions idempotent. A user can give an addition an idempotency key, and `ids` holds the hash prefixes of
the most recent keys, concatenated. An addition whose key is already listed is not applied again.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Annotated

from msgspec import Meta, Struct

from crdt.ops import Author
from crdt.types.counters import GCounter, PNCounter
from crdt.types.dots import Actor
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


@dataclass(frozen=True, slots=True)
class Count:
    """One log's contribution to a shared counter. `removed` is true if the log's last change deleted the counter."""

    added: PNCounter = field(default_factory=PNCounter)
    taken: PNCounter = field(default_factory=PNCounter)
    removed: bool = False
    ids: bytes = b""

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
        return replace(self, added=added, removed=False, ids=(self.ids + id_)[-MAX_IDS * _ID :])

    def encode(self) -> bytes:
        return cbor.encode([self.added.encode(), self.taken.encode(), self.removed, self.ids])

    @staticmethod
    def decode(raw: bytes, author: Author) -> Count:
        """Decode `author`'s counter entry. Raises DecodeError if it is malformed or has another author's totals."""
        entry = cbor.decode_as(raw, _Entry)
        added = PNCounter.decode(entry.added)
        if not all(actor.startswith(_name(author)) for actor in _actors(added)):
            raise DecodeError("counter entry contains another swarm's totals")
        return Count(added, PNCounter.decode(entry.taken), entry.removed, entry.ids)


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
    return sum(max(total - taken.totals[actor], 0) for actor, total in added.totals.counters.items())


def _covers(added: PNCounter, taken: PNCounter, actor: Actor) -> bool:
    """Return True if no more has been removed from `actor`'s totals than the actor has added.

    `taken` contains the removed amounts, and `added` contains the added amounts.
    """
    sides = (added.up, taken.up), (added.down, taken.down)
    return all(took.totals[actor] <= own.totals[actor] for own, took in sides)


def _actors(counter: PNCounter) -> dict[Actor, int]:
    return {**counter.up.totals.counters, **counter.down.totals.counters}


def _name(author: Author) -> bytes:
    """Return the prefix shared by all of `author`'s actor IDs: the swarm ID followed by the term."""
    return author.swarm + author.term.to_bytes(8, "big")
