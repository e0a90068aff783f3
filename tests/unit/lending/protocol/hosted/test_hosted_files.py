"""A request's files reach the owner of a hosted agent before the request is accepted, within limits."""

import pytest

from lending.protocol.borrower.records.task import HOSTED_CHOICE, Task
from lending.protocol.commands.task_commands import TaskRemove, TaskStop, TaskSubmit, TaskWait
from lending.protocol.hosted.choices import Choice
from tests.support.backed import SPARE, backed, take_over
from tests.support.borrower import batch, pool, refused, submit, wait
from tests.support.claimed_releases import claim_releases
from tests.support.host_chunks import HostChunks, drop_chunks
from tests.support.hosting import World, hosted
from tests.support.lenders import ask, needed
from wire.time import SECOND

MIB = 1 << 20


@pytest.fixture
def world():
    made = World(beta=(hosted(disk_mib=1),))
    made.chunks = HostChunks(made.sim)
    return made


def test_the_owner_accepts_a_request_only_with_its_files_and_erases_them_with_it(world):
    root = world.chunks.upload("alpha")
    drop_chunks(world.sim, "beta")
    task = submit(world.sim, files=root)
    world.run(10)
    assert world.tasks() == []
    drop_chunks(world.sim)
    assert wait(world.sim, task)["state"] == "DONE"
    assert ([run.order.files.hex() for run in world.agents.runs], world.chunks.holders(root)) == (
        [root],
        {"alpha", "beta"},
    )
    for name in ("alpha", "beta"):
        ask(world.sim, name, TaskRemove(tasks=(world.tasks(name)[0]["id"],)))
        assert root in world.chunks.deleted[name]


@pytest.mark.long
def test_a_request_that_is_cancelled_during_its_upload_never_runs(world):
    drop_chunks(world.sim, "beta")
    task = submit(world.sim, files=world.chunks.upload("alpha"))
    world.run(2)
    ask(world.sim, "alpha", TaskStop(task=task["id"]))
    drop_chunks(world.sim)
    world.run(100)
    assert (world.show(task)["state"], world.tasks(), needed(world.sim, "beta")) == ("CANCELLED", [], set())


@pytest.mark.long
def test_many_uploads_take_turns_and_a_batch_shares_one(world):
    world.agents.takes = SECOND // 100
    tasks = [submit(world.sim, files=world.chunks.upload("alpha", bytes([number]))) for number in range(10)]
    tasks += ask(world.sim, "alpha", batch(10, files=world.chunks.upload("alpha")))["tasks"]
    world.run(2.5)  # less than the caller's interval of repetition
    assert [world.show(task)["state"] for task in tasks] == ["DONE"] * 20


def test_a_retry_sends_the_same_files_and_a_key_refuses_others(world):
    world.agents.fails = lambda run: "down" * (len(world.agents.runs) == 1)
    root = world.chunks.upload("alpha")
    failed = wait(world.sim, submit(world.sim, files=root, key="k"))
    assert all(bytes.fromhex(root) in needed(world.sim, name) for name in ("alpha", "beta"))
    again = wait(world.sim, submit(world.sim, files=root, key="k"))
    assert again["state"] == "DONE"
    assert [run.order.files.hex() for run in world.agents.runs] == [root] * 2
    ask(world.sim, "alpha", TaskRemove(tasks=(failed["id"], again["id"])))  # only the owner knows the key now
    other = wait(world.sim, submit(world.sim, files=world.chunks.upload("alpha", b"flood"), key="k"))
    assert (other["error_code"], len(world.agents.runs)) == ("key_reused", 2)


@pytest.mark.long
def test_files_above_the_limit_of_a_task_are_refused_before_they_are_sent(world):
    root = world.chunks.upload("alpha", bytes(MIB), photo=b"x" * MIB)
    failed = wait(world.sim, submit(world.sim, files=root))
    assert "its size, 2.0 MiB, exceeds the limit of 1 MiB" in failed["error"]
    assert (world.tasks(), world.chunks.holders(root)) == ([], {"alpha"})


@pytest.mark.long
def test_a_caller_whose_failed_requests_fill_its_storage_waits_until_they_are_removed(world, monkeypatch):
    monkeypatch.setattr("lending.protocol.hosted.admission.MAX_STORED_FILES", 4)
    assert wait(world.sim, submit(world.sim, files=world.chunks.upload("alpha", b"done")))["state"] == "DONE"
    world.agents.fails = lambda run: "down" * (len(world.agents.runs) == 2)
    assert wait(world.sim, submit(world.sim, files=world.chunks.upload("alpha")))["state"] == "FAILED"
    world.sim.restart("beta")
    held = submit(world.sim, files=world.chunks.upload("alpha", b"more"))
    other = submit(world.sim, "gamma", files=world.chunks.upload("gamma", b"else"))
    world.run(10)
    assert (world.show(held)["state"], world.show(other, "gamma")["state"]) == ("QUEUED", "DONE")
    ask(world.sim, "beta", TaskRemove(tasks=tuple(one["id"] for one in world.tasks())))
    world.run(120)
    assert world.show(held)["state"] == "DONE"


@pytest.mark.long
def test_inherited_files_are_not_sent_to_a_hosted_agent():
    world = World(alpha=(pool("parent", mode=hosted().mode),), beta=(hosted(),))
    root = HostChunks(world.sim).upload("alpha")
    _, run = world.start(type="parent", files=root, subtask_depth=1)
    world.call(run, b'{"type":"indexer"}')
    assert [(one.host, one.order.files) for one in world.agents.runs[1:]] == [("beta", None)]


@pytest.mark.long
def test_an_owner_of_the_previous_release_is_sent_no_request_with_files(monkeypatch):
    claim_releases(monkeypatch).update(beta="zenmesh/0.11.0")
    world = World()
    world.run(3)
    failure = refused(world.sim, "alpha", TaskSubmit(type="indexer", files="ab" * 32))
    assert (failure.message.code, "upgrade beta" in failure.message) == ("node_too_old", True)


@pytest.mark.long
@pytest.mark.parametrize("is_retry", [False, True])
def test_a_caller_that_rolls_back_during_an_upload_does_not_send_the_request_without_files(
    world, monkeypatch, is_retry
):
    def load_as_previous_release(store, key):
        effect = store.effect(key, HOSTED_CHOICE)
        return effect and Choice(bytes.fromhex(effect.question.split()[0]), effect.run, effect.done)

    world.agents.fails = lambda run: "down"
    if is_retry:
        wait(world.sim, submit(world.sim, files=world.chunks.upload("alpha", b"flood"), key="k"))
    drop_chunks(world.sim, "beta")
    task = submit(world.sim, files=world.chunks.upload("alpha"), key="k")
    world.run(5)
    monkeypatch.setattr("lending.protocol.hosted.caller.load_choice", load_as_previous_release)
    monkeypatch.setattr(Task, "own_files", None)
    world.sim.restart("alpha")
    assert (wait(world.sim, task)["state"], len(world.agents.runs)) == ("FAILED", is_retry)


@pytest.mark.long
def test_a_caller_that_restarts_during_an_upload_continues_it(world):
    drop_chunks(world.sim, "beta")
    task = submit(world.sim, files=(root := world.chunks.upload("alpha")))
    world.run(5)
    world.sim.restart("alpha")
    drop_chunks(world.sim)
    assert (wait(world.sim, task)["state"], world.agents.runs[0].order.files.hex()) == ("DONE", root)


@pytest.mark.long
def test_the_owners_backup_continues_a_request_with_its_files():
    sim, agents = backed(**dict.fromkeys(("alpha", SPARE), (hosted(),)))
    agents.takes, agents.ends, chunks = 20 * SECOND, lambda run: {}, HostChunks(sim)
    task = submit(sim, "beta", files=(root := chunks.upload("beta")))
    sim.world.run_until(lambda: agents.runs)
    assert chunks.holders(root) == {"beta", "alpha", SPARE}
    take_over(sim)
    assert ask(sim, "beta", TaskWait(task=task["id"], wait_s=60))["state"] == "DONE"
    assert (agents.runs[-1].host, agents.runs[-1].order.files.hex()) == (SPARE, root)
