"""Version vectors, which record how many of each actor's changes a replica has seen.

A row (actor, n) means that the actor's changes 1 to n have all been seen, so a causal history takes one number per
actor. Vectors are partially ordered by inclusion. Their least upper bound takes the larger number in every row.

    encoding = CBOR [1, [[actor, counter], …]]      rows ascending by actor, no zeros
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum

from crdt.types.codec import Kind, check_ascending, seal, shape, unseal
from crdt.types.dots import Actor, ActorDot


class Relation(Enum):
    """The causal order of two histories."""

    EQUAL = "equal"
    BEFORE = "before"
    AFTER = "after"
    CONCURRENT = "concurrent"


# (mine ⊆ theirs, theirs ⊆ mine)
_RELATIONS = {
    (True, True): Relation.EQUAL,
    (True, False): Relation.BEFORE,
    (False, True): Relation.AFTER,
    (False, False): Relation.CONCURRENT,
}


@dataclass(frozen=True, slots=True)
class VersionVector:
    """An immutable version vector. `counters` contains no zeros, so that equal histories compare equal."""

    counters: Mapping[Actor, int] = field(default_factory=dict)

    def __getitem__(self, actor: Actor) -> int:
        return self.counters.get(actor, 0)

    def __contains__(self, dot: ActorDot) -> bool:
        return dot.counter <= self[dot.actor]

    def __le__(self, other: VersionVector) -> bool:
        """Whether `other` includes every change that this vector includes."""
        return all(counter <= other[actor] for actor, counter in self.counters.items())

    def relation(self, other: VersionVector) -> Relation:
        """Return the causal order of this history relative to `other`."""
        return _RELATIONS[self <= other, other <= self]

    def join(self, other: VersionVector) -> VersionVector:
        """Return the vector that has the larger counter for each actor."""
        joined = dict(self.counters)
        for actor, counter in other.counters.items():
            joined[actor] = max(counter, self[actor])
        return VersionVector(joined)

    def rows(self) -> list[ActorDot]:
        """Return the newest dot of each actor, sorted by actor."""
        return [ActorDot(actor, counter) for actor, counter in sorted(self.counters.items())]

    @staticmethod
    def parse(rows: object) -> VersionVector:
        """Build a vector from decoded CBOR rows. Raises DecodeError."""
        dots = shape(rows, list[ActorDot])
        check_ascending([dot.actor for dot in dots])
        return VersionVector({dot.actor: dot.counter for dot in dots})

    def encode(self) -> bytes:
        return seal(Kind.VERSION_VECTOR, self.rows())

    @staticmethod
    def decode(raw: bytes) -> VersionVector:
        """Decode a vector. Raises DecodeError."""
        (rows,) = unseal(Kind.VERSION_VECTOR, raw, 1)
        return VersionVector.parse(rows)
