"""Observed-remove map: its values are counters, registers, sets or other maps.

A map consists of nested dot stores that share one causal context (Almeida et al. 2018, the OR-map). A change to a
nested value is a delta of that value, wrapped under its key. Removing a key resets its value:

    tags = board.at(b"tags", ORSet)                                        # a view: reads, and makes deltas
    board = board.join(board.update(b"tags", ORSet, lambda tags: tags.add(me, b"urgent")))
    board = board.join(board.remove(b"tags", ORSet))

  remove ∥ update      only the concurrent update survives: everything that the remover had observed is deleted
  remove, then update  the value starts empty: no earlier content is restored
  update ∥ update      the nested values merge by their own rules

A key exists while its value is not empty. Values of different types under one key are different fields, so concurrent
creations never conflict over the type. As in Riak's maps, a field is a key and a type.

    encoding = CBOR [9, vector rows, cloud rows, store]      store = [[key, kind, inner store], …]
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Annotated, Any, NamedTuple, TypeVar

from msgspec import Meta

from crdt.ops import MAX_KEY
from crdt.types.codec import Kind, check_ascending, fit, shape
from crdt.types.counters import ORCounter
from crdt.types.orset import ORSet
from crdt.types.registers import LWWRegister, MVRegister
from crdt.types.stores import Causal, DotMap, DotStore
from wire.errors import DecodeError

Key = Annotated[bytes, Meta(min_length=1, max_length=MAX_KEY)]

CausalT = TypeVar("CausalT", bound=Causal[Any])


class Field(NamedTuple):
    """A field of a map: a key, and the type of its value."""

    key: Key
    kind: Kind


@dataclass(frozen=True, slots=True)
class ORMap(Causal[DotMap[Field, DotStore]]):
    """A map from byte strings to nested values."""

    KIND = Kind.OR_MAP

    store: DotMap[Field, DotStore] = field(default_factory=DotMap)

    def fields(self) -> list[Field]:
        """Return the non-empty fields, sorted."""
        return sorted(self.store.entries)

    def at(self, key: bytes, type_: type[CausalT]) -> CausalT:
        """Return the nested value of type `type_` at `key`, or an empty value if there is none.

        The result is a view that shares this map's causal context.
        """
        place = Field(key, type_.KIND)
        fit(place, Field)
        inner = self.store.entries.get(place)
        return type_(type_.parse_store([]) if inner is None else inner, self.context)

    def update(self, key: bytes, type_: type[CausalT], change: Callable[[CausalT], CausalT]) -> ORMap:
        """Return the delta that applies `change` at `key`.

        `change` takes the current value and returns a delta of it.
        """
        view = self.at(key, type_)
        delta = change(view)
        # A nested state's full context would mark every dot in this map as seen, and so remove its other fields.
        own = sum(dot in delta.context for dot in view.store.dots())
        assert delta.context.overlap(self.context) == own, "`change` must return a delta, not the full state"
        inner = {Field(key, type_.KIND): delta.store} if delta.store else {}
        return ORMap(DotMap(inner), delta.context)

    def remove(self, key: bytes, type_: type[Causal[Any]]) -> ORMap:
        """Return the delta that removes all observed writes at `key`. Concurrent writes stay."""
        return self.update(key, type_, lambda value: value.reset())

    def plain_store(self) -> list[Any]:
        rows = []
        for place in self.fields():
            value = NESTABLE[place.kind](self.store.entries[place])
            rows.append((place.key, int(place.kind), value.plain_store()))
        return rows

    @classmethod
    def parse_store(cls, plain: Any) -> DotMap[Field, DotStore]:
        rows = shape(plain, list[tuple[Key, Kind, list[Any]]])
        check_ascending([(key, kind) for key, kind, _ in rows])
        entries: dict[Field, DotStore] = {}
        for key, kind, inner in rows:
            if kind not in NESTABLE or not inner:
                raise DecodeError("map field is empty or has a type that cannot be nested")
            entries[Field(key, kind)] = NESTABLE[kind].parse_store(inner)
        return DotMap(entries)


NESTABLE: dict[Kind, type[Causal[Any]]] = {
    type_.KIND: type_ for type_ in (ORCounter, LWWRegister, MVRegister, ORSet, ORMap)
}
