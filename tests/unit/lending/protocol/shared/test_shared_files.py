"""A shared task is accepted only once a majority of the voters has its files, and every voter keeps them."""

import pytest

from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.commands.task_commands import TaskList, TaskRemove, TaskSubmit
from mesh.protocol.commands import FailureKind, GetStatus
from mesh.protocol.shared_log.service import SharedLog
from tests.support.claimed_releases import claim_releases
from tests.support.host_chunks import HostChunks, drop_chunks
from tests.support.lenders import ask, needed
from tests.support.shared_fleet import NAMES, shared_fleet
from tests.support.small_swarms import Swarm
from wire.time import SECOND
from zenmesh.codes import code_in


@pytest.fixture
def fleet():
    made = shared_fleet()
    made.chunks = HostChunks(made.sim)
    return made


def pass_snapshots(fleet, count=3):
    for _ in range(count):
        term = fleet.host(fleet.serving())._term
        term.borrower.context.timers.set("snapshot", fleet.sim.world.now, term.borrower.request_snapshot)
        fleet.ask(TaskList(), fleet.serving())
        fleet.sim.world.run(SECOND)


def log_of(fleet, name):
    return fleet.sim.node(name).services.find(SharedLog)


def test_a_submission_waits_for_a_majority_to_have_its_files(fleet):
    submission = TaskSubmit(type="indexer", key="k", files=(root := fleet.chunks.upload(fleet.leader)))
    drop_chunks(fleet.sim, fleet.one, fleet.other)
    failure = fleet.refused(submission, fleet.leader)
    assert (failure.kind, code_in(failure.message)) == (FailureKind.BUSY, "fetching_files")
    assert fleet.ask(TaskList())["tasks"] == []
    drop_chunks(fleet.sim, fleet.one)
    task = fleet.ask(submission, fleet.leader)
    assert fleet.chunks.holders(root) == {fleet.leader, fleet.other}
    drop_chunks(fleet.sim)
    assert fleet.wait(task)["state"] == "DONE"


@pytest.mark.long
@pytest.mark.parametrize("slow", ["one", "other"])
def test_a_voter_that_missed_the_files_gets_them_from_the_survivor(fleet, slow):
    drop_chunks(fleet.sim, slow := getattr(fleet, slow))
    root = fleet.chunks.upload(fleet.leader)
    task = fleet.ask(TaskSubmit(type="indexer", files=root, delay_s=5, swarm=slow), fleet.leader)
    fleet.kill_leader()
    drop_chunks(fleet.sim)
    assert fleet.wait(task)["state"] == "DONE"
    assert (fleet.agents.runs[-1].order.files.hex(), fleet.chunks.holders(root)) == (root, set(NAMES))


@pytest.mark.long
def test_a_voter_that_has_lost_its_disk_is_reliable_only_once_it_has_the_files_again(fleet):
    sim, root = fleet.sim, fleet.chunks.upload(fleet.other)
    fleet.submit(files=root, delay_s=3600)
    pass_snapshots(fleet)
    sim.world.crash(sim[fleet.one])
    del fleet.chunks.stores[fleet.one]
    drop_chunks(sim, fleet.one)
    sim.begin_term(fleet.one)
    sim.world.run(90 * SECOND)
    log = log_of(fleet, fleet.one)
    assert (log.last, log.storage.header.is_doubtful, log.has_copy) == (log_of(fleet, fleet.other).last, True, False)
    assert any("lacks the files of 1" in str(one) for one in ask(sim, fleet.one, GetStatus())["warnings"])
    drop_chunks(sim)
    sim.world.run_until(lambda: log.has_copy and not log.storage.header.is_doubtful)
    assert fleet.chunks.holders(root) == set(NAMES)


@pytest.mark.long
def test_files_that_no_voter_has_block_nothing_and_are_fetched_if_they_return(fleet):
    fleet.submit(files=(root := fleet.chunks.upload(fleet.other)), delay_s=3600)
    fleet.sim.world.run(SECOND)
    fleet.chunks.stores.clear()
    fleet.sim.restart(fleet.one)
    fleet.sim.world.run(90 * SECOND)
    assert log_of(fleet, fleet.one).has_copy
    assert any("no voter has the files" in str(one) for one in ask(fleet.sim, fleet.one, GetStatus())["warnings"])
    fleet.chunks.upload(fleet.other)
    fleet.sim.restart(fleet.other)
    fleet.sim.world.run_until(lambda: fleet.one in fleet.chunks.holders(root))


@pytest.mark.long
def test_the_files_of_a_failed_task_outlive_the_leader_until_it_is_removed(fleet):
    sim, root = fleet.sim, fleet.chunks.upload(fleet.other)
    fleet.agents.fails = lambda run: "down"
    failed = fleet.wait(fleet.submit(files=root))
    pass_snapshots(fleet)
    fleet.kill_leader()
    sim.world.start(sim[fleet.leader])
    pass_snapshots(fleet)
    assert all(bytes.fromhex(root) in needed(sim, name) for name in NAMES)
    (row,) = fleet.ask(TaskRetry(tasks=(failed["id"],)))["tasks"]
    fleet.wait({"id": row["retried_as"]})
    assert [run.order.files.hex() for run in fleet.agents.runs] == [root] * 2
    fleet.ask(TaskRemove(tasks=(failed["id"], row["retried_as"])))
    sim.world.run(15 * SECOND)
    assert all(root in fleet.chunks.deleted[name] for name in NAMES)


@pytest.mark.long
@pytest.mark.parametrize("stops_after_s", [None, 0.01, 5])
def test_a_voter_that_was_down_erases_the_files_of_a_removed_task_and_no_others(fleet, stops_after_s):
    sim, removed, kept = fleet.sim, *(fleet.chunks.upload(fleet.other, text) for text in (b"hail", b"flood"))
    fleet.submit(files=kept, delay_s=3600)
    task = fleet.wait(fleet.submit(files=removed))
    if stops_after_s is None:
        sim.world.crash(sim[fleet.one])
    fleet.ask(TaskRemove(tasks=(task["id"],)))
    if stops_after_s is not None:
        sim.world.run(int(stops_after_s * SECOND))
        sim.world.crash(sim[fleet.one])
    sim.world.run(20 * SECOND)
    fleet.chunks.spared[fleet.one].clear()
    sim.world.start(sim[fleet.one])
    sim.world.run(20 * SECOND)
    assert all(kept in spared for spared in fleet.chunks.spared[fleet.one])
    assert any(removed not in spared for spared in fleet.chunks.spared[fleet.one])


@pytest.mark.long
def test_a_submitter_without_a_vote_erases_its_copy_at_a_removal(fleet):
    sim = fleet.sim
    sim.add(Swarm("worker", b"worker"), "/ip4/10.0.2.1/tcp/4150")
    sim.join("worker", sim.ticket(fleet.leader))
    sim.world.run(10 * SECOND)
    task = fleet.ask(TaskSubmit(type="indexer", files=(root := fleet.chunks.upload("worker"))), "worker")
    fleet.ask(TaskRemove(tasks=(fleet.wait(task)["id"],)), "worker")
    assert root in fleet.chunks.deleted["worker"]


@pytest.mark.long
def test_the_files_of_all_tasks_are_limited_also_after_a_failover(fleet, monkeypatch):
    monkeypatch.setattr("lending.protocol.shared.task_files.MAX_STORED_FILES", 8)
    roots = [fleet.chunks.upload(fleet.other, text) for text in (b"done", b"hail", b"fire", b"more")]
    assert fleet.wait(fleet.submit(files=roots[0]))["state"] == "DONE"
    fleet.agents.fails = lambda run: "down"
    failed = fleet.wait(fleet.submit(files=roots[1]))
    fleet.submit(files=roots[2], delay_s=3600)
    submission = TaskSubmit(type="indexer", files=roots[3])
    assert "task rm --shared" in fleet.refused(submission).message
    fleet.kill_leader()
    assert "task rm --shared" in fleet.refused(submission).message
    fleet.submit(files=roots[2], delay_s=3600)
    fleet.ask(TaskRemove(tasks=(failed["id"],)))
    fleet.ask(submission)


@pytest.mark.long
def test_a_stalled_upload_is_not_reported_as_progressing(fleet):
    drop_chunks(fleet.sim, fleet.leader)
    failure = fleet.refused(TaskSubmit(type="indexer", files=fleet.chunks.upload(fleet.other)))
    assert (failure.kind, code_in(failure.message) == "fetching_files") == (FailureKind.BUSY, False)


@pytest.mark.long
def test_files_above_the_limit_are_refused(fleet, monkeypatch):
    monkeypatch.setattr("lending.protocol.shared.task_files.MAX_FILES", 3)
    failure = fleet.refused(TaskSubmit(type="indexer", files=fleet.chunks.upload(fleet.other)))
    assert (failure.kind, "exceeds the limit" in failure.message) == (FailureKind.REJECTED, True)


@pytest.mark.long
@pytest.mark.parametrize("old", ["leader", "one"])
def test_a_voter_of_the_previous_release_prevents_a_task_with_files(fleet, monkeypatch, old):
    claim_releases(monkeypatch)[name := getattr(fleet, old)] = "zenmesh/0.11.0"
    for other in set(NAMES) - {name}:
        fleet.sim.world.unlink(fleet.sim[name], fleet.sim[other])
    fleet.sim.world.run(10 * SECOND)
    failure = fleet.refused(TaskSubmit(type="indexer", files=fleet.chunks.upload(fleet.other)))
    assert (failure.message.code, failure.message.startswith(name)) == ("node_too_old", True)
