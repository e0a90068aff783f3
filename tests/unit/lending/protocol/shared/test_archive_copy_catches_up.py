"""A voter that copies the archive catches up, although the leader keeps trimming its log in the meantime."""

from __future__ import annotations

import pytest

from lending.protocol.commands.task_commands import TaskRemove
from lending.protocol.effects.archive_io import Search
from lending.protocol.shared.archive_io import SharedArchiveUpdated
from lending.protocol.shared.messages import ArchiveRequest
from mesh.protocol.events import Notice
from tests.support.lenders import Tap
from tests.support.shared_fleet import SharedFleet, shared_fleet
from wire.time import SECOND
from wire.types import KIB, MessageType

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def frequent_trimming(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lending.protocol.shared.term.SNAPSHOT_BYTES", 1)


def run_large_tasks(fleet: SharedFleet) -> None:
    fleet.agents.work = lambda run: b'"%s"' % (b"x" * 200_000)
    for _ in range(3):
        fleet.wait(fleet.submit(swarm=fleet.other))
    fleet.sim.world.run(2 * SECOND)


def copies_needed(fleet: SharedFleet, meanwhile) -> int:
    """Let a voter fall behind, call `meanwhile` while it stores the first page of a copy, and let it catch up."""
    sim, stalled = fleet.sim, []
    sim.world.crash(sim[fleet.one])
    run_large_tasks(fleet)
    sim.world.start(sim[fleet.one])
    tap, node = Tap(sim), sim.node(fleet.one)
    (handle,) = node.services.notices[SharedArchiveUpdated]

    def stall(updated, now, out):
        if handle.__self__._current.order.page is None:
            handle(updated, now, out)
        else:
            stalled.append(updated)

    node.services.notices[SharedArchiveUpdated] = [stall]
    sim.world.run_until(lambda: bool(stalled))
    meanwhile()
    node.services.notices[SharedArchiveUpdated] = [handle]
    sim.world.deliver(sim[fleet.one], Notice(body=stalled[0]))
    expected = sim[fleet.leader].shared_archive.heads(Search(), 100)
    sim.world.run_until(lambda: sim[fleet.one].shared_archive.heads(Search(), 100) == expected)
    assert fleet.serving() == fleet.leader
    return len({request.copy for request in tap.to(fleet.leader, MessageType.ARCHIVE_REQUEST, ArchiveRequest)})


def test_one_copy_suffices_although_the_leader_trims_and_erases_its_log() -> None:
    fleet = shared_fleet(shared_log_tail_bytes=0)

    def traffic():
        task = fleet.wait(fleet.submit(input=b'"a private message"', swarm=fleet.other))
        run_large_tasks(fleet)
        assert fleet.ask(TaskRemove(tasks=(task["id"],)))["removed"] == 1
        fleet.sim.world.run(3 * SECOND)
        host = fleet.sim[fleet.leader]
        stored = *host.files.values(), *(body for _, body in host.records)
        assert not any(b"a private message" in data for data in stored)

    assert copies_needed(fleet, traffic) == 1


def test_the_leader_keeps_no_more_entries_than_its_limit() -> None:
    fleet = shared_fleet(shared_log_tail_bytes=0, shared_log_catch_up_bytes=100 * KIB)
    assert copies_needed(fleet, lambda: run_large_tasks(fleet)) == 2
