"""Replicated counters: one that only grows, one that goes up and down, and one that can also be reset.

A `GCounter` keeps a total per actor, and its value is their sum. Each actor increases only its own total, so a larger
total is always newer (Shapiro et al., "A comprehensive study of convergent and commutative replicated data types",
INRIA RR-7506, 2011, §3.1.2, specification 6). A `PNCounter` is a pair of `GCounter`s (§3.1.3, specification 7).
Neither can be reset, because a concurrent addition would restore the old total.

An `ORCounter` can be reset to zero. It remembers each addition by its dot, so a reset removes exactly the additions
that it observed. That precision costs one dot per addition until the next reset. Per-actor totals would be smaller,
but a reset would then mishandle concurrent additions (Baquero, Almeida, Lerche: "The problem with embedded CRDT
counters and a solution", PaPoC 2016). Use `PNCounter` for frequent changes, and `ORCounter` inside maps.

    GCounter  = CBOR [3, [[actor, total], …]]       PNCounter = CBOR [4, [[actor, up], …], [[actor, down], …]]
    ORCounter = CBOR [5, vector rows, cloud rows, [[[actor, counter], amount], …]]
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated, Any

from msgspec import Meta

from crdt.types.codec import Kind, fit, seal, unseal
from crdt.types.dots import Actor, ActorDot, Counter
from crdt.types.stores import Causal, DotFun
from crdt.types.version_vector import VersionVector

Amount = Annotated[int, Meta(ge=-(1 << 63), le=(1 << 63) - 1)]


@dataclass(frozen=True, slots=True)
class GCounter:
    """A grow-only counter. The per-actor totals merge like a version vector, so they are stored as one."""

    totals: VersionVector = field(default_factory=VersionVector)

    @property
    def value(self) -> int:
        return sum(self.totals.counters.values())

    def add(self, actor: Actor, amount: int) -> GCounter:
        """Return the delta that adds `amount` (at least 1).

        Raises UsageError if the actor's total exceeds 63 bits.
        """
        fit(amount, Counter)
        total = ActorDot(actor, self.totals[actor] + amount)
        fit(total, ActorDot)
        return GCounter(VersionVector({total.actor: total.counter}))

    def join(self, other: GCounter) -> GCounter:
        return GCounter(self.totals.join(other.totals))

    def encode(self) -> bytes:
        return seal(Kind.G_COUNTER, self.totals.rows())

    @staticmethod
    def decode(raw: bytes) -> GCounter:
        """Decode a counter. Raises DecodeError."""
        (totals,) = unseal(Kind.G_COUNTER, raw, 1)
        return GCounter(VersionVector.parse(totals))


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
        return seal(Kind.PN_COUNTER, self.up.totals.rows(), self.down.totals.rows())

    @staticmethod
    def decode(raw: bytes) -> PNCounter:
        """Decode a counter. Raises DecodeError."""
        up, down = unseal(Kind.PN_COUNTER, raw, 2)
        return PNCounter(GCounter(VersionVector.parse(up)), GCounter(VersionVector.parse(down)))


@dataclass(frozen=True, slots=True)
class ORCounter(Causal[DotFun[int]]):
    """A counter that goes up and down, and can be reset. A reset removes only the additions that it observed."""

    KIND = Kind.OR_COUNTER

    store: DotFun[int] = field(default_factory=DotFun)

    @property
    def value(self) -> int:
        return sum(self.store.values.values())

    def add(self, actor: Actor, amount: int) -> ORCounter:
        """Return the delta that adds `amount`, which may be negative. Raises UsageError if it exceeds 64 bits."""
        fit(amount, Amount)
        dot = self.context.next_dot(actor)
        return self._delta(DotFun({dot: amount}), [dot])

    def plain_store(self) -> list[Any]:
        return self.store.rows()

    @classmethod
    def parse_store(cls, plain: Any) -> DotFun[int]:
        return DotFun.parse(plain, Amount)
