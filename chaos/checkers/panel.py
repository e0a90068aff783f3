"""Calls all checkers of a world after every step, and ends the run at the first violation."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NoReturn, get_args

from chaos.checkers.base import Checker, Findings, PerProcess, Violation
from chaos.simulator.host import Host, Running
from chaos.simulator.trace import Kind
from chaos.simulator.world import World
from crdt.replica import Row
from mesh.protocol.commands import Operation
from mesh.protocol.effects import Effect, Persist, Send
from mesh.protocol.events import InEvent
from wire.frame import code_of
from wire.types import MessageType

OWN_INVARIANTS = "own-invariants"  # the checker name for violations that a node detects itself


class Broken(Exception):
    """Raised when an invariant is violated. It ends the run."""

    def __init__(self, violation: Violation) -> None:
        super().__init__(str(violation))
        self.violation = violation


@dataclass(slots=True)
class _LastSeen:
    """The state of a process at its last check."""

    steps: int = 0
    chain: bytes = b""
    root: bytes = b""
    rows: list[Row] = field(default_factory=list)

    def news(self, rows: list[Row]) -> list[Row]:
        """Return the rows that changed since the last call.

        Unchanged rows are detected quickly by object identity.
        """
        before, self.rows = self.rows, rows
        if len(before) != len(rows):
            known = set(before)
            return [row for row in rows if row not in known]
        return [row for row, old in zip(rows, before, strict=True) if row is not old and row not in before]


class Panel:
    """The observer that calls all checkers of a world. It raises `Broken` at the first violation."""

    def __init__(self, checkers: Sequence[Checker]) -> None:
        self.checkers = tuple(checkers)
        steppers = self._overriding("stepped")
        self._stepped = {True: steppers, False: tuple(c for c in steppers if not c.councils)}
        self._changed = self._overriding("changed")
        self._persisted = self._overriding("persisted")
        self._grew = self._overriding("grew")
        self._judges = {kind: tuple(c for c in checkers if kind in c.judges) for kind in get_args(Effect)}
        senders = self._judges[Send]
        self._of_any = tuple(c for c in senders if c.words is None)
        self._by_message_type = {
            code.value: tuple(c for c in senders if c.words is None or code in c.words) for code in MessageType
        }
        self._last_seen: PerProcess[_LastSeen] = PerProcess(_LastSeen)

    def stepped(self, world: World, process: Running, event: InEvent) -> None:
        context, look = process.node.context, self._last_seen.of(process)
        for checker in self._stepped[world.scenario.govern]:
            if look.steps % checker.every == 0:
                for what in checker.stepped(world, process, event) or ():
                    self._broken(world, process.host.name, checker.name, what)
        look.steps += 1
        if look.chain != context.chain.head_hash:
            look.chain = context.chain.head_hash
            for checker in self._grew:
                self._judge(world, process.host.name, checker, checker.grew(world, process))
        replica, root = context.replica, context.replica.root()
        if look.root != root:
            look.root = root
            rows = look.news(replica.rows())
            for checker in self._changed:
                self._judge(world, process.host.name, checker, checker.changed(world, process, rows))

    def asking(self, world: World, process: Running, request: int, operation: Operation) -> None:
        for checker in self.checkers:
            self._judge(world, process.host.name, checker, checker.asking(world, process, request, operation))

    def persisted(self, world: World, process: Running, record: Persist) -> None:
        for checker in self._persisted:
            for what in checker.persisted(world, process, record) or ():
                self._broken(world, process.host.name, checker.name, what)

    def releasing(self, world: World, process: Running, effect: Effect) -> None:
        if isinstance(effect, Send):  # most are probes, which no checker needs
            judges = self._by_message_type.get(code_of(effect.message), self._of_any)
        else:
            judges = self._judges[type(effect)]
        for checker in judges:
            for what in checker.releasing(world, process, effect) or ():
                self._broken(world, process.host.name, checker.name, what)

    def fallen(self, world: World, process: Running, invariant: str) -> None:
        self._broken(world, process.host.name, OWN_INVARIANTS, invariant)

    def ended(self, world: World, core: Sequence[Host]) -> None:
        for checker in self.checkers:
            self._judge(world, "", checker, checker.ended(world, core))

    def _overriding(self, method: str) -> tuple[Checker, ...]:
        """Return the checkers that override `method`, so that each step can skip those that do not."""
        return tuple(c for c in self.checkers if getattr(type(c), method) is not getattr(Checker, method))

    def _judge(self, world: World, host: str, checker: Checker, found: Findings) -> None:
        for what in found or ():
            self._broken(world, host, checker.name, what)

    def _broken(self, world: World, host: str, checker: str, what: str) -> NoReturn:
        world.trace.note(world.now, host, Kind.VIOLATION, checker, what)
        raise Broken(Violation(checker, world.now, host, what))
