"""The base class of checkers. A checker observes every step of a run and reports invariant violations.

A checker inspects the nodes' actual state and output, and does not rely on their status reports. It yields a message
for each problem. `chaos.checkers.panel`, which calls the checkers, turns the first message into a `Violation` and
ends the run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import ClassVar, Generic, TypeVar

from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from crdt.replica import Row
from mesh.protocol.commands import Operation
from mesh.protocol.effects import Effect, Persist
from mesh.protocol.events import InEvent

T = TypeVar("T")
Findings = Iterator[str] | None  # a hook that only takes notes returns None


@dataclass(frozen=True, slots=True)
class Violation:
    """An invariant violation, with its checker, time (virtual microseconds), host and description."""

    checker: str
    at: int
    host: str
    what: str

    def __str__(self) -> str:
        return f"{self.checker}: {self.what} (at {self.at / 1e6:.6f} s, {self.host or 'the world'})"


class PerProcess(Generic[T]):
    """Holds a value for each running process. A restart of the host resets the value."""

    def __init__(self, make: Callable[[], T]) -> None:
        self._make = make
        self._known: dict[str, tuple[Running, T]] = {}  # by host

    def of(self, process: Running) -> T:
        """Return the value for `process`, creating it on first use."""
        known = self._known.get(process.host.name)
        if known is None or known[0] is not process:
            known = self._known[process.host.name] = process, self._make()
        return known[1]


def current_queen(world: World, host: Host) -> Host:
    """Return the host that now has the work of `host`: its successor if it was replaced as queen."""
    member = world.ledger.chain.member(host.home.swarm)
    if member is None or not world.scenario.backups or all(term.peer != host.peer for term in member.terms.values()):
        return host
    return world.host_of(member.peer) or host


class Checker:
    """Base class for invariant checkers. Override the hooks that you need, and yield a message for each violation."""

    name: ClassVar[str]
    councils: ClassVar[bool] = False  # `stepped` checks consensus, and is skipped in runs without governance
    every: ClassVar[int] = 1  # `stepped` is called for a process's first step, then once in this many steps
    judges: ClassVar[tuple[type[Effect], ...]] = ()  # the effect types passed to `releasing`
    words: ClassVar[frozenset[int] | None] = None  # the message types of Send passed to `releasing`; None: all

    def stepped(self, world: World, process: Running, event: InEvent) -> Findings:
        """Called after `process` has handled `event`."""

    def grew(self, world: World, process: Running) -> Findings:
        """Called when the chain of `process` has a new head block, and when the process is first observed."""

    def asking(self, world: World, process: Running, request: int, operation: Operation) -> Findings:
        """Called before a user's request is sent to `process`."""

    def changed(self, world: World, process: Running, rows: Sequence[Row]) -> Findings:
        """Called after the replicated state of `process` has changed. `rows` are the changed rows."""

    def persisted(self, world: World, process: Running, record: Persist) -> Findings:
        """Called after `record` has become durable."""

    def releasing(self, world: World, process: Running, effect: Effect) -> Findings:
        """Called before `process` carries out an effect, such as sending a message.

        This hook is called only for the effect types listed in the checker's `judges` attribute.
        """

    def ended(self, world: World, core: Sequence[Host]) -> Findings:
        """Called at the end of the liveness phase, after the core (the healed hosts) has had time to converge."""
