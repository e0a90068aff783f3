"""Observed-remove set: add wins, and removed elements leave no tombstones.

Each addition replaces its element's dots by a new one. A removal deletes the dots that it observes. It does not
affect an addition that it did not observe, so a concurrent add wins. The observed-remove set of Shapiro et al. 2011
(§3.3.5, specification 15) kept every removed tag forever. Here the causal context records the dots seen, and a seen
dot that is not in the store is removed (Bieniusa et al., "An optimized conflict-free replicated set", INRIA RR-8083,
2012). So the state is only as large as the set.

    encoding = CBOR [8, vector rows, cloud rows, [[element, [[actor, counter], …]], …]]
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from crdt.types.codec import Kind, Value, check_ascending, fit, shape
from crdt.types.dots import Actor
from crdt.types.stores import Causal, DotMap, DotSet
from wire.errors import DecodeError


@dataclass(frozen=True, slots=True)
class ORSet(Causal[DotMap[bytes, DotSet]]):
    """An observed-remove set of byte strings. `reset` removes all elements that this copy has observed."""

    KIND = Kind.OR_SET

    store: DotMap[bytes, DotSet] = field(default_factory=DotMap)

    def __contains__(self, element: bytes) -> bool:
        return element in self.store.entries

    def elements(self) -> list[bytes]:
        return sorted(self.store.entries)

    def add(self, actor: Actor, element: bytes) -> ORSet:
        """Return the delta that adds `element` with a new dot, replacing the element's existing dots."""
        fit(element, Value)
        dot = self.context.next_dot(actor)
        return self._delta(DotMap({element: DotSet(frozenset({dot}))}), [dot, *self._observed(element).dots()])

    def remove(self, element: bytes) -> ORSet:
        """Return the delta that removes the observed additions of `element`, if there are any."""
        return self._delta(DotMap(), self._observed(element).dots())

    def _observed(self, element: bytes) -> DotSet:
        return self.store.entries.get(element, DotSet())

    def plain_store(self) -> list[Any]:
        return [(element, dots.rows()) for element, dots in sorted(self.store.entries.items())]

    @classmethod
    def parse_store(cls, plain: Any) -> DotMap[bytes, DotSet]:
        rows = shape(plain, list[tuple[Value, list[Any]]])
        check_ascending([element for element, _ in rows])
        entries = {element: DotSet.parse(dots) for element, dots in rows}
        if not all(entries.values()):
            raise DecodeError("set element has no dots")
        return DotMap(entries)
