"""Replicated counters: one that only grows, and one that goes up and down.

A `GCounter` keeps a total per *actor*, and its value is their sum. Each actor increases only its own total, so a
larger total is always newer (Shapiro et al., "A comprehensive study of convergent and commutative replicated data
types", INRIA RR-7506, 2011, §3.1.2, specification 6). A `PNCounter` is a pair of `GCounter`s (§3.1.3, specification
7). Two writers must never share an actor, and a writer that lost its state must use a new one. For this reason an
actor can be a swarm in one term, but not a swarm across terms.

Counters are immutable. `add` returns a *delta*: a small counter that holds the change. Join it into the local copy
before creating another. `join` is commutative, associative and idempotent, so copies that saw the same changes are
equal, even if the changes were reordered or duplicated.

    PNCounter = CBOR [4, [[actor, up], …], [[actor, down], …]]      rows strictly ascending by actor, no zeros

A counter can contain totals of any actor, so the receiver must check that the sender may change them.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Annotated, NewType

from msgspec import Meta

from wire import cbor
from wire.errors import DecodeError, ProposalTooLarge, UsageError
from wire.types import MIB

MAX_ACTOR = 64  # bytes
MAX_COUNTER = (1 << 63) - 1
MAX_STATE = MIB  # bytes of one encoded counter

_TAG = 4

Actor = NewType("Actor", bytes)

_Rows = list[
    tuple[Annotated[Actor, Meta(min_length=1, max_length=MAX_ACTOR)], Annotated[int, Meta(ge=1, le=MAX_COUNTER)]]
]


@dataclass(frozen=True, slots=True)
class GCounter:
    """A grow-only counter. `totals` contains no zeros, so that equal counters compare equal."""

    totals: Mapping[Actor, int] = field(default_factory=dict)

    def __getitem__(self, actor: Actor) -> int:
        return self.totals.get(actor, 0)

    @property
    def value(self) -> int:
        return sum(self.totals.values())

    def add(self, actor: Actor, amount: int) -> GCounter:
        """Return the delta that adds `amount` (at least 1). Raises UsageError if the total exceeds 63 bits."""
        if not 1 <= len(actor) <= MAX_ACTOR:
            raise UsageError(f"an actor's ID must have 1 to {MAX_ACTOR} bytes")
        if not 1 <= amount <= MAX_COUNTER - self[actor]:
            raise UsageError(f"cannot change the counter by {amount}: its totals must grow, and fit in 63 bits")
        return GCounter({actor: self[actor] + amount})

    def join(self, other: GCounter) -> GCounter:
        """Return the counter that has the larger total for each actor."""
        return GCounter({**self.totals, **{actor: max(total, self[actor]) for actor, total in other.totals.items()}})


@dataclass(frozen=True, slots=True)
class PNCounter:
    """A counter that supports increments and decrements, stored as a pair of grow-only counters."""

    up: GCounter = field(default_factory=GCounter)
    down: GCounter = field(default_factory=GCounter)

    @property
    def value(self) -> int:
        return self.up.value - self.down.value

    def add(self, actor: Actor, amount: int) -> PNCounter:
        """Return the delta that adds `amount`, which may be negative but not 0.

        Raises UsageError if the actor's total of increments or decrements exceeds 63 bits.
        """
        if amount < 0:
            return PNCounter(down=self.down.add(actor, -amount))
        return PNCounter(up=self.up.add(actor, amount))

    def join(self, other: PNCounter) -> PNCounter:
        return PNCounter(self.up.join(other.up), self.down.join(other.down))

    def encode(self) -> bytes:
        """Encode the counter. Raises ProposalTooLarge if it is too large for peers to accept."""
        raw = cbor.encode([_TAG, sorted(self.up.totals.items()), sorted(self.down.totals.items())])
        if len(raw) > MAX_STATE:
            raise ProposalTooLarge(f"the counter is {len(raw)} bytes, which exceeds the limit of {MAX_STATE}")
        return raw

    @staticmethod
    def decode(raw: bytes) -> PNCounter:
        """Decode a counter. Raises DecodeError unless `raw` is the canonical encoding of a valid one."""
        tag, up, down = cbor.convert(cbor.decode(raw, MAX_STATE, MAX_STATE), tuple[int, _Rows, _Rows])
        if tag != _TAG:
            raise DecodeError(f"not a counter: its type tag is {tag}")
        if any(one[0] >= other[0] for rows in (up, down) for one, other in pairwise(rows)):
            raise DecodeError("the counter has unsorted or duplicate rows")
        return PNCounter(GCounter(dict(up)), GCounter(dict(down)))
