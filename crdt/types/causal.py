"""Causal contexts: the sets of dots that a replica has seen. Unlike version vectors, they may have gaps.

A context is a set of dots that only grows. It usually holds all dots of an actor up to some counter. So it is stored
as a version vector plus a *cloud* of the dots after a gap, which arises when deltas arrive out of order. When a gap
closes, compaction moves the cloud's dots into the vector. Once everything has arrived, the cloud is empty. This lets
a set forget removed elements: a dot that is in the context but not in the store was removed (Almeida et al. 2018, on
causal contexts and their compression).

    encoding = CBOR [2, vector rows, cloud rows]      both ascending; no cloud dot could move into the vector
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from crdt.types.codec import Kind, check_ascending, fit, seal, shape, unseal
from crdt.types.dots import Actor, ActorDot
from crdt.types.version_vector import VersionVector
from wire.errors import DecodeError


@dataclass(frozen=True, slots=True)
class CausalContext:
    """An immutable set of dots (change IDs). It is always kept compact, so that equal sets compare equal."""

    vector: VersionVector = field(default_factory=VersionVector)
    cloud: frozenset[ActorDot] = frozenset()

    @staticmethod
    def of(dots: Iterable[ActorDot]) -> CausalContext:
        """Return the context that contains exactly `dots`."""
        return _compact(VersionVector(), dots)

    def __contains__(self, dot: ActorDot) -> bool:
        return dot in self.vector or dot in self.cloud

    def next_dot(self, actor: Actor) -> ActorDot:
        """Return the dot of `actor`'s next change. Raises UsageError if its counter or name is over the limit."""
        newest = max((dot.counter for dot in self.cloud if dot.actor == actor), default=self.vector[actor])
        dot = ActorDot(actor, newest + 1)
        fit(dot, ActorDot)
        return dot

    def join(self, other: CausalContext) -> CausalContext:
        """Return the union of both contexts."""
        return _compact(self.vector.join(other.vector), self.cloud | other.cloud)

    def overlap(self, other: CausalContext) -> int:
        """Count the dots that are in both contexts, without enumerating them."""
        shared = sum(min(counter, other.vector[actor]) for actor, counter in self.vector.counters.items())
        return shared + sum(dot in other for dot in self.cloud) + sum(dot in self.vector for dot in other.cloud)

    def parts(self) -> tuple[list[ActorDot], list[ActorDot]]:
        """Return the sorted rows of the vector, and the sorted dots of the cloud."""
        return self.vector.rows(), sorted(self.cloud)

    @staticmethod
    def parse(vector: object, cloud: object) -> CausalContext:
        """Build a context from decoded CBOR rows. Raises DecodeError."""
        dots = shape(cloud, list[ActorDot])
        check_ascending(dots)
        context = CausalContext(VersionVector.parse(vector), frozenset(dots))
        if _compact(context.vector, dots) != context:
            raise DecodeError("causal context is not in compact form")
        return context

    def encode(self) -> bytes:
        return seal(Kind.CAUSAL_CONTEXT, *self.parts())

    @staticmethod
    def decode(raw: bytes) -> CausalContext:
        """Decode a context. Raises DecodeError."""
        return CausalContext.parse(*unseal(Kind.CAUSAL_CONTEXT, raw, 2))


def _compact(vector: VersionVector, dots: Iterable[ActorDot]) -> CausalContext:
    """Return the compact context of `vector` and `dots`, by moving contiguous dots into the version vector."""
    counters, cloud = dict(vector.counters), []
    for dot in sorted(dots):  # ascending, so that filling a gap also moves the dots after it in the same pass
        seen = counters.get(dot.actor, 0)
        if dot.counter == seen + 1:
            counters[dot.actor] = dot.counter
        elif dot.counter > seen:
            cloud.append(dot)
    return CausalContext(VersionVector(counters), frozenset(cloud))
