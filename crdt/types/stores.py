"""Dot stores, and the `Causal` base class.

A dot store holds the dots (change IDs) that have not been removed. `Causal` combines a store with a causal context.

All stores merge by the same rule. At each place in a store, a dot is *unknown* (not in the context), *present* (in
the store) or *removed* (in the context but not in the store). It only moves forward through these states, and `join`
takes the later state for each place and dot:

    kept = (mine ∩ theirs) ∪ (mine ∖ seen by them) ∪ (theirs ∖ seen by me)

An addition wins over a concurrent removal, because a removal affects only the dots that it has seen. Removed values
need no tombstones, because the context records their dots in one number per actor.

There are three kinds of store, as in Almeida et al. 2018 (dot stores and causal CRDTs): a set of dots, a function
from dots to values, and a map from keys to stores. Stores can be nested, and all the stores of one value share one
context.

    encoding = CBOR [kind, vector rows, cloud rows, store]
    DotSet   = [[actor, counter], …]            DotFun = [[[actor, counter], value], …]
    DotMap   = as the type that uses it says    all ascending, without empty inner stores
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, ClassVar, Generic, Protocol, Self, TypeVar

from crdt.types.causal import CausalContext
from crdt.types.codec import Kind, check_ascending, seal, shape, unseal
from crdt.types.dots import ActorDot
from wire.errors import DecodeError


class DotStore(ABC):
    """A container of live dots. Every dot in a store is also in the causal context that accompanies the store."""

    __slots__ = ()

    @abstractmethod
    def __bool__(self) -> bool:
        """True iff the store has a dot."""

    @abstractmethod
    def dots(self) -> Iterator[ActorDot]:
        """Yield every dot in the store, in no particular order."""

    @abstractmethod
    def join(self, seen: CausalContext, other: Self, other_seen: CausalContext) -> Self:
        """Merge this store with `other`. `seen` and `other_seen` are the causal contexts of the two stores."""


class Ordered(Protocol):
    """Values of one type that are totally ordered."""

    def __lt__(self, other: Any, /) -> bool: ...


K = TypeVar("K")
V = TypeVar("V", bound=Ordered)
S = TypeVar("S", bound=DotStore)


@dataclass(frozen=True, slots=True)
class DotSet(DotStore):
    """A set of dots."""

    members: frozenset[ActorDot] = frozenset()

    def __bool__(self) -> bool:
        return bool(self.members)

    def dots(self) -> Iterator[ActorDot]:
        yield from sorted(self.members)

    def join(self, seen: CausalContext, other: DotSet, other_seen: CausalContext) -> DotSet:
        kept = {dot for dot in self.members if dot in other.members or dot not in other_seen}
        news = {dot for dot in other.members if dot not in seen}
        return DotSet(frozenset(kept | news))

    def rows(self) -> list[ActorDot]:
        """Return the sorted dots, for encoding."""
        return sorted(self.members)

    @staticmethod
    def parse(rows: object) -> DotSet:
        """Build a store from decoded CBOR rows. Raises DecodeError."""
        dots = shape(rows, list[ActorDot])
        check_ascending(dots)
        return DotSet(frozenset(dots))


@dataclass(frozen=True, slots=True)
class DotFun(DotStore, Generic[V]):
    """A dot store that maps each dot to a value.

    A dot identifies one change, so all replicas normally have the same value for it. If a faulty actor gives one dot
    two values, the greater value wins, and the replicas still converge.
    """

    values: Mapping[ActorDot, V] = field(default_factory=dict)

    def __bool__(self) -> bool:
        return bool(self.values)

    def dots(self) -> Iterator[ActorDot]:
        return iter(self.values)

    def join(self, seen: CausalContext, other: DotFun[V], other_seen: CausalContext) -> DotFun[V]:
        kept = {dot: value for dot, value in self.values.items() if dot in other.values or dot not in other_seen}
        for dot, value in other.values.items():
            if dot in kept:
                kept[dot] = max(kept[dot], value)
            elif dot not in seen:
                kept[dot] = value
        return DotFun(kept)

    def rows(self) -> list[tuple[ActorDot, V]]:
        """Return the (dot, value) pairs sorted by dot, for encoding."""
        return sorted(self.values.items())

    @staticmethod
    def parse(rows: object, form: type[V]) -> DotFun[V]:
        """Build a store from decoded CBOR rows whose values have the type `form`. Raises DecodeError."""
        pairs = shape(rows, list[tuple[ActorDot, form]])  # type: ignore[valid-type]  # a runtime form
        check_ascending([dot for dot, _ in pairs])
        return DotFun(dict(pairs))


@dataclass(frozen=True, slots=True)
class DotMap(DotStore, Generic[K, S]):
    """A dot store that maps keys to non-empty inner stores. So a key exists only while it has a live dot."""

    entries: Mapping[K, S] = field(default_factory=dict)

    def __bool__(self) -> bool:
        return bool(self.entries)

    def dots(self) -> Iterator[ActorDot]:
        for store in self.entries.values():
            yield from store.dots()

    def join(self, seen: CausalContext, other: DotMap[K, S], other_seen: CausalContext) -> DotMap[K, S]:
        joined = {}
        for key in {**self.entries, **other.entries}:
            mine, theirs = self.entries.get(key), other.entries.get(key)
            if mine is None:
                assert theirs is not None, "the key must be in at least one of the two maps"
                mine = type(theirs)()
            store = mine.join(seen, theirs if theirs is not None else type(mine)(), other_seen)
            if store:
                joined[key] = store
        return DotMap(joined)


StoreT = TypeVar("StoreT", bound=DotStore)


@dataclass(frozen=True, slots=True)
class Causal(ABC, Generic[StoreT]):
    """A causal CRDT: a dot store with its causal context. It can be a full state or a delta."""

    KIND: ClassVar[Kind]

    store: StoreT
    context: CausalContext = field(default_factory=CausalContext)

    def join(self, other: Self) -> Self:
        """Merge this value with `other`, and return their least upper bound."""
        store = self.store.join(self.context, other.store, other.context)
        return type(self)(store, self.context.join(other.context))

    def reset(self) -> Self:
        """Return the delta that removes all observed writes. Concurrent writes stay."""
        return self._delta(type(self.store)(), self.store.dots())

    def encode(self) -> bytes:
        """Return the canonical encoding. Raises ProposalTooLarge if it is over a limit."""
        return seal(self.KIND, *self.context.parts(), self.plain_store())

    @classmethod
    def decode(cls, raw: bytes) -> Self:
        """Decode a value of this type. Raises DecodeError."""
        vector, cloud, plain = unseal(cls.KIND, raw, 3)
        context, store = CausalContext.parse(vector, cloud), cls.parse_store(plain)
        places = Counter(store.dots())
        if any(count > 1 or dot not in context for dot, count in places.items()):
            raise DecodeError("a dot (CRDT event ID) appears twice or is missing from the causal context")
        return cls(store, context)

    @abstractmethod
    def plain_store(self) -> list[Any]:
        """Return the store as lists and tuples, for encoding."""

    @classmethod
    @abstractmethod
    def parse_store(cls, plain: Any) -> StoreT:
        """Build a store from decoded CBOR rows. Raises DecodeError."""

    def _delta(self, store: StoreT, dots: Iterable[ActorDot]) -> Self:
        """Return a delta that adds the contents of `store`.

        The delta also removes every dot that is in `dots` but not in `store`.
        """
        return type(self)(store, CausalContext.of(dots))
