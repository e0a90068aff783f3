"""The panel passes every event to each interested checker, and the first violation ends the run."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

import pytest

from chaos.checkers import ALL, Broken, Checker, Panel, Violation
from chaos.simulator.host import Host
from chaos.simulator.process import Process
from chaos.simulator.trace import Kind, TraceRecord
from chaos.simulator.world import World
from crdt.replica import Row
from mesh.protocol.commands import MemoryGet, Operation
from mesh.protocol.effects import Effect, Halt, Persist, RecordKind
from mesh.protocol.events import InEvent, WallClock
from tests.support.hand_made import CheckerHarness, row
from wire.ids import sha256

EVENT = WallClock(ms=0)
READ = MemoryGet(key="plan")
RECORD = Persist(kind=RecordKind.BATCH, body=b"")
EFFECT = Halt(reason="enough")


class Listening(Checker):
    """A checker that records its calls, and reports the violations that the test puts in `says`."""

    name = "listening"
    judges = (Halt,)

    def __init__(self) -> None:
        self.asked: list[tuple[Any, ...]] = []
        self.says: dict[str, str] = {}

    def _said(self, what: str, *about: object) -> Iterator[str]:
        self.asked.append((what, *about))
        if what in self.says:
            yield self.says[what]
            self.asked.append(("more", what))

    def stepped(self, world: World, process: Process, event: InEvent) -> Iterator[str]:
        return self._said("stepped", process.host.name, event)

    def grew(self, world: World, process: Process) -> Iterator[str]:
        return self._said("grew", process.host.name)

    def asking(self, world: World, process: Process, request: int, operation: Operation) -> Iterator[str]:
        return self._said("asking", process.host.name, request, operation)

    def changed(self, world: World, process: Process, rows: Sequence[Row]) -> Iterator[str]:
        return self._said("changed", process.host.name, list(rows))

    def persisted(self, world: World, process: Process, record: Persist) -> Iterator[str]:
        return self._said("persisted", process.host.name, record)

    def releasing(self, world: World, process: Process, effect: Effect) -> Iterator[str]:
        return self._said("releasing", process.host.name, effect)

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        return self._said("ended", [host.name for host in core])


class Panelled:
    """A harness whose checker is on a panel, after a checker that overrides nothing."""

    def __init__(self) -> None:
        self.harness = CheckerHarness(Listening)
        self.world = self.harness.world
        self.listening = Listening()
        self.panel = Panel([Checker(), self.listening])
        self.process = self.harness.process("s1")
        self.world.now = 1_500_000

    def holds(self, *rows: Row) -> None:
        """Replace the rows and the state root of `s1`, and report a step to the panel."""
        actor = self.harness.actors["s1"]
        actor.rows = {one.author: one for one in rows}
        actor.root = sha256(repr(rows).encode())
        self.panel.stepped(self.world, self.process, EVENT)

    def changes(self) -> list[list[Row]]:
        return [about[1] for what, *about in self.listening.asked if what == "changed"]


CALLS: dict[str, tuple[Callable[[Panelled], None], str, tuple[Any, ...]]] = {
    "stepped": (lambda p: p.panel.stepped(p.world, p.process, EVENT), "s1", ("s1", EVENT)),
    "grew": (lambda p: p.panel.stepped(p.world, p.process, EVENT), "s1", ("s1",)),
    "asking": (lambda p: p.panel.asking(p.world, p.process, 7, READ), "s1", ("s1", 7, READ)),
    "changed": (lambda p: p.panel.stepped(p.world, p.process, EVENT), "s1", ("s1", [])),
    "persisted": (lambda p: p.panel.persisted(p.world, p.process, RECORD), "s1", ("s1", RECORD)),
    "releasing": (lambda p: p.panel.releasing(p.world, p.process, EFFECT), "s1", ("s1", EFFECT)),
    "ended": (lambda p: p.panel.ended(p.world, list(p.world.hosts.values())), "", (["s1", "s2", "s3"],)),
}


@pytest.fixture
def panelled() -> Panelled:
    return Panelled()


@pytest.mark.parametrize("what", CALLS)
def test_each_event_reaches_the_checker_and_its_first_violation_ends_the_run(panelled: Panelled, what: str) -> None:
    call, host, about = CALLS[what]
    panelled.listening.says[what] = "it is broken"
    with pytest.raises(Broken) as broken:
        call(panelled)
    assert panelled.listening.asked[-1] == (what, *about)  # the panel stops at the first finding
    assert broken.value.violation == Violation("listening", 1_500_000, host, "it is broken")
    kept = panelled.world.trace.records[-1]
    assert kept == TraceRecord(1_500_000, host, Kind.VIOLATION, ("listening", "it is broken"))


@pytest.mark.parametrize("what", CALLS)
def test_no_violation_is_recorded_if_no_checker_reports_one(panelled: Panelled, what: str) -> None:
    call, _, about = CALLS[what]
    panelled.harness.actors["s1"].root = sha256(b"news")
    call(panelled)
    assert (what, *about) in panelled.listening.asked
    assert [record for record in panelled.world.trace.records if record.kind is Kind.VIOLATION] == []


def test_a_broken_invariant_of_a_node_is_reported_as_a_violation(panelled: Panelled) -> None:
    with pytest.raises(Broken, match=r"own-invariants: a book is torn \(at 1\.500000 s, s1\)"):
        panelled.panel.fallen(panelled.world, panelled.process, "a book is torn")


def test_checkers_get_only_the_rows_that_changed(panelled: Panelled) -> None:
    second, third, later = row("s2", 4), row("s3", 7), row("s3", 8, "next")
    panelled.holds(second, third)
    panelled.holds(second, third)
    panelled.holds(second, later)
    panelled.holds(third, later, second)
    assert panelled.changes() == [[second, third], [later], []]


def test_changes_are_tracked_separately_for_each_process(panelled: Panelled) -> None:
    panelled.holds(row("s2", 4))
    panelled.harness.boot(panelled.world.hosts["s1"])
    panelled.process = panelled.harness.process("s1")
    panelled.holds(row("s2", 4))
    assert panelled.changes() == [[row("s2", 4)]] * 2


def test_a_violation_without_a_host_names_the_world() -> None:
    assert str(Violation("bounds", 2_000_000, "", "too much")) == "bounds: too much (at 2.000000 s, the world)"


def test_checker_names_are_unique() -> None:
    names = [checker.name for checker in ALL]
    assert len(names) == len(set(names)) >= 9
