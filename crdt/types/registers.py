"""Registers: single values that any actor can write. The two types differ in how they treat concurrent writes.

An `MVRegister` keeps concurrent writes, and the next write replaces those that it saw (Shapiro et al. 2011, §3.2.2,
specification 10; the dots replace its version vectors). An `LWWRegister` shows the greatest write by (term, hlc, dot)
(§3.2.1, specification 8, with a total order in place of a timestamp). The term is compared first, so that a writer
from a closed term cannot win because its clock is ahead. The dot breaks ties.

In an `LWWRegister`, a write removes only the writes that it has observed and that sort before it. A concurrent write
that loses is only hidden. It is removed once a write that sorts after it has observed it. If a merge dropped the
losing writes, the result of a later reset would depend on the order of merges.

    MVRegister  = CBOR [7, vector rows, cloud rows, [[[actor, counter], value], …]]
    LWWRegister = CBOR [6, vector rows, cloud rows, [[[actor, counter], [term, hlc, value]], …]]
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from crdt.ops import Natural
from crdt.types.codec import Kind, Value, fit
from crdt.types.dots import Actor, ActorDot
from crdt.types.stores import Causal, DotFun


class Write(NamedTuple):
    """A register value with the term and timestamp of its write."""

    term: Natural
    hlc: Natural
    value: Value


@dataclass(frozen=True, slots=True)
class LWWRegister(Causal[DotFun[Write]]):
    """A last-writer-wins register."""

    KIND = Kind.LWW_REGISTER

    store: DotFun[Write] = field(default_factory=DotFun)

    @property
    def newest(self) -> Write | None:
        """The winning write; None if nothing was written, or a reset removed all writes."""
        found = max(self.store.values.items(), key=_order, default=None)
        return None if found is None else found[1]

    def write(self, actor: Actor, value: bytes, *, term: int, hlc: int) -> LWWRegister:
        """Return the delta that writes `value` with the stamp (term, hlc). The write with the greatest stamp wins."""
        write = Write(term, hlc, value)
        fit(write, Write)
        dot = self.context.next_dot(actor)
        swept = [other for other in self.store.values.items() if _order(other) < _order((dot, write))]
        return self._delta(DotFun({dot: write}), [dot, *(old for old, _ in swept)])

    def plain_store(self) -> list[Any]:
        return self.store.rows()

    @classmethod
    def parse_store(cls, plain: Any) -> DotFun[Write]:
        return DotFun.parse(plain, Write)


@dataclass(frozen=True, slots=True)
class MVRegister(Causal[DotFun[bytes]]):
    """A multi-value register.

    The values of concurrent writes are all kept. A later write replaces the values that it has observed.
    """

    KIND = Kind.MV_REGISTER

    store: DotFun[bytes] = field(default_factory=DotFun)

    @property
    def values(self) -> list[bytes]:
        """The current values, sorted. There are several after concurrent writes, and none before the first write."""
        return sorted(dict.fromkeys(self.store.values.values()))

    def write(self, actor: Actor, value: bytes) -> MVRegister:
        """Return the delta that replaces all observed values with `value`."""
        fit(value, Value)
        dot = self.context.next_dot(actor)
        return self._delta(DotFun({dot: value}), [dot, *self.store.dots()])

    def plain_store(self) -> list[Any]:
        return self.store.rows()

    @classmethod
    def parse_store(cls, plain: Any) -> DotFun[bytes]:
        return DotFun.parse(plain, Value)


def _order(item: tuple[ActorDot, Write]) -> tuple[int, int, ActorDot]:
    dot, write = item
    return write.term, write.hlc, dot
