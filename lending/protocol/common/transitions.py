"""Tables of transitions for tasks, leases and moves.

    LEASES = Transitions(TraceKind.LEASE, {None: (IDLE,), IDLE: (BUSY, ENDED), BUSY: (IDLE, ENDED)})
    lease.state = LEASES.step(lease.id, lease.state, BUSY, out, task=order.task)

Each step leaves a trace record with `id`, `was` and `state`. Search the log for an ID to see its history.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Generic, TypeVar

from mesh.protocol.outbox import Outbox
from mesh.protocol.trace import TraceKind

State = TypeVar("State", bound=StrEnum)


@dataclass(frozen=True)
class Transitions(Generic[State]):
    """A table of allowed state transitions. The key None lists the initial states; a final state has no entry."""

    kind: TraceKind
    allowed: Mapping[State | None, tuple[State, ...]]

    def step(self, id_: str, was: State | None, state: State, out: Outbox, **fields: str | int | None) -> State:
        """Check one transition, trace it, and return the new state."""
        assert state in self.allowed.get(was, ()), f"{self.kind} {id_} cannot go from {was} to {state}"
        out.trace(self.kind, id=id_, was=None if was is None else str(was), state=str(state), **fields)
        return state
