"""A large journal of open tasks is read and written in small steps, and a takeover does not rewrite it."""

from __future__ import annotations

import pytest

from lending.protocol.commands.task_commands import TaskList, TaskRemove
from lending.protocol.shared.entries import ChangeKind, journal_in
from mesh.protocol.shared_log.service import SharedLog
from tests.support.shared_fleet import NAMES, SharedFleet, shared_fleet
from wire.time import SECOND
from wire.types import KIB, MIB

KEYS = [f"large/{number}" for number in range(8)]


@pytest.fixture
def fleet(monkeypatch: pytest.MonkeyPatch) -> SharedFleet:
    """A fleet with 3 MiB of waiting tasks, which counts as large with these limits."""
    for module in "entries", "term":
        monkeypatch.setattr(f"lending.protocol.shared.{module}.STEP_BYTES", 256 * KIB)
    fleet = shared_fleet(compact_bytes=MIB)
    fleet.wait(fleet.submit(key="small"))
    fleet.agents.takes = 1_000 * SECOND
    for key in KEYS:
        fleet.submit(key=key, input=b'"%s"' % (b"x" * 400_000), swarm=fleet.other)
    fleet.sim.world.run(SECOND)
    return fleet


def log_of(fleet: SharedFleet, name: str) -> SharedLog:
    return fleet.sim.node(name).services.find(SharedLog)


def snapshot_index(log: SharedLog) -> int:
    first = journal_in((index, log.entry(index)) for index in range(log.base + 1, log.last + 1))[0]
    assert first.kind == ChangeKind.SNAPSHOT
    return first.first


def keys_in(fleet: SharedFleet) -> list[str]:
    return sorted(row["key"] for row in fleet.ask(TaskList())["tasks"] if row["key"] != "small")


@pytest.mark.long
def test_a_successor_continues_a_large_journal_also_after_all_voters_restart(fleet: SharedFleet) -> None:
    before = snapshot_index(log_of(fleet, fleet.leader))
    successor = fleet.kill_leader()
    assert (keys_in(fleet), snapshot_index(log_of(fleet, successor))) == (KEYS, before)
    assert len(fleet.sim[successor].files["shared-log"]) < KIB, "the entries are in packs"
    for name in fleet.one, fleet.other:
        fleet.sim.world.crash(fleet.sim[name])
    for name in NAMES:
        fleet.sim.world.start(fleet.sim[name])
    fleet.serving()
    assert keys_in(fleet) == KEYS


@pytest.mark.long
def test_a_leader_that_is_killed_during_a_snapshot_loses_no_task(fleet: SharedFleet) -> None:
    log = log_of(fleet, fleet.leader)
    before, last = snapshot_index(log), log.last
    fleet.host(fleet.leader).borrower.request_snapshot(fleet.sim.world.now, None)
    fleet.sim.world.run_until(lambda: log.commit >= last + 3)
    assert snapshot_index(log) == before, "the new snapshot is incomplete"
    successor = fleet.kill_leader()
    fleet.ask(TaskRemove(key="small"))
    fleet.sim.world.run_until(lambda: snapshot_index(log_of(fleet, successor)) > before)
    assert keys_in(fleet) == KEYS
