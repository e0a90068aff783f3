"""Every voter keeps the keys, results and once-only effects of finished shared tasks, for the same time."""

from __future__ import annotations

import pytest

from lending.protocol.borrower.sessions.service import ShowSession
from lending.protocol.commands.task_commands import CountTasks, TaskRemove, TaskSubmit
from lending.protocol.effects.agent_io import SubtaskRequest
from lending.protocol.effects.archive_io import ArchiveWritten, Search
from lending.protocol.shared.archive_io import SharedArchiveUpdated
from lending.protocol.shared.entries import PART_BYTES, ChangeKind, encode_records, replay_journal, split_change
from lending.storage.shared_archive import MemorySharedArchive
from mesh.protocol.commands import GetStatus
from mesh.protocol.shared_log.service import SharedLog
from tests.support.lenders import ask, pass_days
from tests.support.shared_fleet import NAMES, SharedFleet, shared_fleet
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker
from wire.time import SECOND


def archived(fleet: SharedFleet, name: str) -> int:
    return len(fleet.sim[name].shared_archive.heads(Search(), 100))


def finish(fleet: SharedFleet, key: str, **fields) -> dict:
    task = fleet.wait(fleet.submit(key=key, swarm=fleet.other, **fields))
    fleet.sim.world.run(2 * SECOND)
    return task


class SharedParent(Worker):
    """A shared task that keeps running, and may call other agents."""

    def __init__(self, fleet: SharedFleet) -> None:
        self._fleet = fleet
        super().__init__(fleet.sim, fleet.agents)

    def submit(self) -> None:
        takes, self.agents.takes = self.agents.takes, 1000 * SECOND
        self.task = self._fleet.start(subtask_depth=1, swarms=(self._fleet.one, self._fleet.leader))
        self.run, self.agents.takes = self.agents.runs[-1], takes


def test_the_journal_starts_at_the_last_complete_snapshot() -> None:
    def change(kind: ChangeKind, *bodies: bytes) -> list[bytes]:
        return list(split_change(kind, encode_records((8, body) for body in bodies)))

    large = bytes(2 * PART_BYTES)
    entries = [
        *change(ChangeKind.SNAPSHOT, large)[1:],  # its beginning was trimmed
        *change(ChangeKind.RECORDS, b"old"),
        *change(ChangeKind.SNAPSHOT, large, b"a"),
        *change(ChangeKind.RECORDS, b"b"),
        *change(ChangeKind.SNAPSHOT, large)[:-1],  # its leader was replaced
        b"",
        *change(ChangeKind.RECORDS, b"c"),
        *change(ChangeKind.RECORDS, b"d", large)[:-1],
    ]
    assert replay_journal(enumerate(entries, 5)) == [(8, large), (8, b"a"), (8, b"b"), (8, b"c")]


def test_a_successor_counts_a_task_once_if_it_is_both_in_the_journal_and_in_the_archive() -> None:
    fleet = shared_fleet()
    fleet.wait(fleet.submit(key="refund", swarm=fleet.other))
    fleet.sim.world.run_until(lambda: archived(fleet, fleet.leader))
    successor = fleet.kill_leader()
    assert archived(fleet, successor) == len(fleet.host(successor).borrower.store.unarchived()) == 1
    assert fleet.ask(CountTasks(), at=successor)["tasks_done"] == 1
    fleet.sim.world.run(2 * SECOND)
    assert fleet.ask(CountTasks(), at=successor)["tasks_done"] == 1


def test_a_successor_has_the_result_and_the_effects_of_an_archived_key() -> None:
    fleet = shared_fleet()
    fleet.agents.effects, fleet.agents.fails = ("pay",), lambda run: "it fails after paying"
    assert finish(fleet, "refund", retries=0)["state"] == "FAILED"
    fleet.agents.fails = lambda run: ""
    done = finish(fleet, "other")
    successor = fleet.kill_leader()
    assert not fleet.host(successor).borrower.store.unarchived()
    again = fleet.submit(key="other")
    assert (again["id"], again["result"]) == (done["id"], done["result"])
    assert finish(fleet, "refund")["state"] == "DONE"
    assert fleet.agents.runs[-1].granted == [("pay", False, "done")]


@pytest.mark.long
@pytest.mark.parametrize("fault", ["missed the trimmed entries", "lost its archive"])
def test_a_voter_copies_the_archive_and_can_then_lead(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lending.protocol.shared.term.SNAPSHOT_BYTES", 1)
    fleet = shared_fleet(shared_log_tail_bytes=0, shared_log_catch_up_bytes=0)
    sim, large = fleet.sim, b'"%s"' % (b"x" * 400_000)
    fleet.agents.work = lambda run: large
    if fault == "missed the trimmed entries":
        sim.world.crash(sim[fleet.one])
    done = [finish(fleet, key) for key in "abcd"]
    assert sim.node(fleet.leader).services.find(SharedLog).base > 0
    if fault == "lost its archive":
        sim.world.crash(sim[fleet.one])
        sim[fleet.one].shared_archive = MemorySharedArchive()
    sim.world.start(sim[fleet.one])
    sim.world.run_until(lambda: archived(fleet, fleet.one) == 4)
    for name in fleet.leader, fleet.other:
        sim.world.crash(sim[name])
        sim[name].shared_archive = MemorySharedArchive()
    sim.world.start(sim[fleet.other])
    fleet.serving()
    assert [fleet.submit(key=key)["id"] for key in "abcd"] == [task["id"] for task in done]
    assert fleet.show(done[0])["result"] == "x" * 400_000


@pytest.mark.long
def test_a_key_is_kept_for_30_days_whatever_the_limits_of_the_leader() -> None:
    fleet = shared_fleet(archive_days=1, archive_bytes=2000)
    first = finish(fleet, "first")
    finish(fleet, "second", input=b'"%s"' % (b"x" * 2000))
    assert "archive of shared tasks is full" in fleet.refused(TaskSubmit(type="indexer")).message
    for days, is_kept in (29, True), (2, False):
        pass_days(fleet.sim, days)
        assert fleet.submit(key="first")["id"] == first["id"]  # reading a result starts an archive write
        fleet.sim.world.run(3 * SECOND)
        assert [archived(fleet, name) for name in NAMES] == [2 if is_kept else 0] * 3


@pytest.mark.long
def test_a_filling_archive_warns_on_every_voter_and_still_accepts_subtasks() -> None:
    fleet = shared_fleet(archive_bytes=100_000)

    def fill(key: str, size: int) -> list[bool]:
        finish(fleet, key, input=b'"%s"' % (b"x" * size))
        return ["archive of shared" in str(ask(fleet.sim, name, GetStatus())["warnings"]) for name in NAMES]

    def call(name: str) -> str:
        request = SubtaskRequest("start", "", b'{"type": "indexer"}', b"1")
        return parent.answer(parent.send(name, subtask=request)).error

    parent = SharedParent(fleet)
    assert (fill("a", 70_000), fill("b", 12_000)) == ([False] * 3, [True] * 3)
    fill("c", 17_000)
    assert "is full" in fleet.refused(TaskSubmit(type="indexer")).message
    fleet.agents.work = lambda run: b'"%s"' % (b"x" * 10_000)
    assert call("first") == ""
    fleet.sim.world.run(15 * SECOND)
    assert call("far beyond the limit") == ""


@pytest.mark.long
@pytest.mark.parametrize(("configured", "kept"), [(1, 90), (200, 200)])
def test_a_session_outlives_its_tasks(configured: int, kept: int) -> None:
    fleet = shared_fleet(archive_days=configured)
    task = finish(fleet, "turn", session="chat")
    for days, last_task in (kept - 1, task["id"]), (2, None):
        pass_days(fleet.sim, days)
        fleet.sim.world.run(3 * SECOND)
        fleet.ask(TaskRemove(key="unknown"))  # it writes the archive
        assert archived(fleet, fleet.leader) == 0
        assert fleet.ask(ShowSession(type="indexer", name="chat"))["last_task"] == last_task


@pytest.mark.long
@pytest.mark.parametrize("is_down", [False, True])
def test_a_removed_task_is_erased_on_every_voter(is_down: bool) -> None:
    fleet = shared_fleet()
    task = finish(fleet, "k", input=b'"a private message"')
    world, voter = fleet.sim.world, fleet.sim[fleet.one]
    if is_down:
        world.crash(voter)
    removed = fleet.ask(TaskRemove(tasks=(task["id"],)))
    assert (removed["removed"], removed["lenders"]) == (1, [{"swarm": fleet.other, "copies": "deleted"}])
    world.run(3 * SECOND)
    if is_down:
        world.run(20 * SECOND)
        world.start(voter)
        world.run(20 * SECOND)
    for name in NAMES:
        host = fleet.sim[name]
        stored = host.shared_archive.__reduce__()[1][0], *host.files.values(), *(body for _, body in host.records)
        assert not any(b"a private message" in data for data in stored), name


def test_a_voter_that_cannot_write_its_archive_lets_another_one_lead() -> None:
    fleet = shared_fleet()
    sim, first = fleet.sim, finish(fleet, "first")
    damaged = ArchiveWritten(error="database disk image is malformed")
    sim[fleet.leader].shared_archive.update = lambda order: SharedArchiveUpdated(written=damaged)
    sim.restart(fleet.leader)
    assert fleet.serving() != fleet.leader
    assert fleet.submit(key="first")["id"] == first["id"]


def test_tasks_are_archived_again_after_the_log_has_lost_entries_that_the_archive_includes() -> None:
    fleet = shared_fleet()
    fleet.host(fleet.leader).replica.position = fleet.sim.node(fleet.leader).services.find(SharedLog).last + 8
    finish(fleet, "k")
    assert archived(fleet, fleet.leader) == 0
    fleet.sim.world.run_until(lambda: archived(fleet, fleet.leader) == 1)
