"""A leader whose archive fails lets another voter lead, and can lead again once the archive works."""

from __future__ import annotations

import pytest

from lending.protocol.commands.task_commands import TaskRemove, TaskSubmit
from lending.protocol.effects.archive_io import ArchiveWritten
from lending.protocol.shared.archive_io import SharedArchiveUpdated
from mesh.protocol.commands import FailureKind, GetStatus
from tests.support.lenders import ask
from tests.support.shared_fleet import NAMES, SharedFleet, shared_fleet
from wire.errors import StoreError
from wire.time import SECOND


def break_writes(fleet: SharedFleet, name: str) -> None:
    failed = SharedArchiveUpdated(written=ArchiveWritten(error="database or disk is full"))
    fleet.sim[name].shared_archive.update = lambda order: failed


def break_reads(fleet: SharedFleet, name: str, *methods: str) -> None:
    archive = fleet.sim[name].shared_archive

    def fail(*arguments):
        raise StoreError(archive._path, "disk I/O error")

    for method in methods:
        setattr(archive, method, fail)


def test_a_leader_resigns_when_its_writes_keep_failing() -> None:
    fleet = shared_fleet()
    break_writes(fleet, fleet.leader)
    task = fleet.wait(fleet.submit(key="k", swarm=fleet.other))
    fleet.serving(fleet.one, fleet.other)
    assert (fleet.submit(key="k")["id"], len(fleet.agents.runs)) == (task["id"], 1)
    assert fleet.ask(TaskRemove(tasks=(task["id"],)))["removed"] == 1


def slow_writes(fleet: SharedFleet, names: tuple[str, ...], delay: int, only_erasures: bool = False) -> None:
    """Delay the responses to archive writes."""
    for name in names:
        node = fleet.sim.node(name)
        (handle,) = node.services.notices[SharedArchiveUpdated]

        def delayed(updated, now, out, handle=handle, node=node):
            write = handle.__self__._current.order.write
            if only_erasures and not (write and write.erase):
                handle(updated, now, out)
            else:
                node.context.timers.set("slow disk", now + delay, lambda then, late: handle(updated, then, late))

        node.services.notices[SharedArchiveUpdated] = [delayed]


def test_a_leader_resigns_when_a_write_hangs() -> None:
    fleet = shared_fleet()
    slow_writes(fleet, (fleet.leader,), 3600 * SECOND)
    task = fleet.wait(fleet.submit(swarm=fleet.other))
    assert fleet.ask(TaskRemove(tasks=(task["id"],)))["removed"] == 1
    assert not fleet.host(fleet.leader).is_serving
    assert any("has not responded for 10 s" in one for one in ask(fleet.sim, fleet.leader, GetStatus())["warnings"])


@pytest.mark.long
def test_a_write_that_is_slow_on_every_voter_does_not_keep_deposing_leaders() -> None:
    fleet = shared_fleet()
    slow_writes(fleet, NAMES, 15 * SECOND, only_erasures=True)
    task = fleet.wait(fleet.submit())
    assert fleet.ask(TaskRemove(tasks=(task["id"],)))["removed"] == 1
    before = ask(fleet.sim, fleet.other, GetStatus())["shared_tasks"]
    fleet.sim.world.run(40 * SECOND)
    assert (ask(fleet.sim, fleet.other, GetStatus())["shared_tasks"], before["serving"]) == (before, True)


def test_a_leader_keeps_its_term_after_a_brief_write_failure() -> None:
    fleet = shared_fleet()
    host, before = fleet.host(fleet.leader), ask(fleet.sim, fleet.leader, GetStatus())["shared_tasks"]
    break_writes(fleet, fleet.leader)
    fleet.submit()
    fleet.sim.world.run_until(lambda: bool(host.replica.obstacle))
    fleet.sim.world.run(2 * SECOND)
    del fleet.sim[fleet.leader].shared_archive.update
    fleet.sim.world.run_until(lambda: not host.replica.obstacle)
    assert ask(fleet.sim, fleet.leader, GetStatus())["shared_tasks"] == before


def test_a_leader_resigns_when_it_cannot_look_up_keys() -> None:
    fleet = shared_fleet()
    break_reads(fleet, fleet.leader, "heads")
    assert fleet.refused(TaskSubmit(type="indexer", key="k")).kind is FailureKind.STORAGE
    fleet.serving(fleet.one, fleet.other)
    assert fleet.wait(fleet.submit(key="k"))["state"] == "DONE"
    assert any("disk I/O error" in one for one in ask(fleet.sim, fleet.leader, GetStatus())["warnings"])


def test_the_voters_try_in_turn_until_one_can_read_its_archive() -> None:
    fleet = shared_fleet()
    for name in NAMES:
        break_reads(fleet, name, "totals")
    fleet.sim.restart(fleet.leader)
    fleet.sim.world.run_until(lambda: all(fleet.host(name).obstacle() for name in NAMES))
    del fleet.sim[fleet.one].shared_archive.totals
    assert fleet.serving() == fleet.one
