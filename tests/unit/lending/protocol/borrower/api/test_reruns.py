"""Tasks can be found by key and time, keep their input, and can be run again."""

from __future__ import annotations

from base64 import b64decode

import msgspec
import pytest

from lending.protocol.borrower.api.reruns import TaskFind, TaskGetInput, TaskRetry
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import TaskList, TaskRemove, TaskState, TaskStop
from lending.storage.task_archive import _with_checksum
from tests.support.backed import DECOY, SPARE, backed, has_decoy, take_over
from tests.support.borrower import ask, pool, refused, restart, running, show, sim_of, submit, wait
from tests.support.commands import serving_sim
from wire.time import SECOND
from zenmesh.agent.steps import calls
from zenmesh.codes import Code


@pytest.fixture
def world():
    """A world whose agents fail until the test fixes them."""
    sim, agents = sim_of({"beta": (pool(), pool("other"))})
    agents.fails = lambda run: "a bad release"
    return sim, agents


def failed(sim, key: str = "order", **fields):
    task = submit(sim, key=key, wait_s=60, **fields)
    assert task["state"] == "FAILED"
    return task


def retry(sim, *tasks, **fields) -> list[dict]:
    return ask(sim, "alpha", TaskRetry(tasks=tuple(task["id"] for task in tasks), **fields))["tasks"]


def keys(sim, **filters) -> list[str]:
    return [row["key"] for row in ask(sim, "alpha", TaskList(**filters))["tasks"]]


@pytest.mark.parametrize("is_archived", [False, True])
def test_filters_select_the_same_tasks_in_memory_and_in_the_archive(world, monkeypatch, is_archived: bool) -> None:
    monkeypatch.setattr(
        "lending.protocol.borrower.records.store.ARCHIVE_WITHIN", SECOND if is_archived else 100 * SECOND
    )
    sim, agents = world
    failed(sim, "t/1")
    middle = failed(sim, "t/é", type="other")["ended_ms"]
    agents.fails = lambda run: ""
    submit(sim, key="t0", wait_s=60)
    running(sim, agents, key="t/open")
    sim.world.run(2 * SECOND)
    assert bool(sim["alpha"].archive.totals().tasks) == is_archived

    assert keys(sim, key="t/1") == ["t/1"]
    assert keys(sim, key_prefix="t/") == ["t/1", "t/é", "t/open"]
    assert keys(sim, key_prefix="t/", type="indexer", state=TaskState.FAILED) == ["t/1"]
    assert keys(sim, key_prefix="T") == keys(sim, key_prefix="t_") == keys(sim, key="t") == []
    assert keys(sim, since_ms=middle) == ["t/é", "t0", "t/open"]
    assert keys(sim, until_ms=middle) == ["t/1"]
    assert keys(sim, unresolved=True) == ["t/1", "t/é"]
    assert ask(sim, "alpha", TaskFind(key="t0"))["state"] == "DONE"
    assert refused(sim, "alpha", TaskFind(key="t")).message.code == Code.UNKNOWN_TASK


def test_a_list_shows_the_cause_of_a_failed_call(world, tmp_path) -> None:
    sim, agents = world
    cause = {"error": "KeyError: 'USD'", "error_type": "KeyError", "error_code": "", "exit_status": None}
    raised = calls._failure("billing", {"task": "12e55c66", "cancelled": False, **cause})  # the list parses its text
    agents.fails = lambda run: f"TaskFailed: {raised}"
    failed(sim)
    with serving_sim(sim, tmp_path, "alpha") as (alpha,):
        assert "billing: KeyError: 'USD'" in alpha("task", "list").out


def test_the_input_is_kept_until_the_task_is_removed(world) -> None:
    sim, _ = world
    data = bytes(range(256)) * 100 + DECOY
    task = failed(sim, data=data)
    sim.world.run(SECOND)
    restart(sim)
    found = ask(sim, "alpha", TaskGetInput(task=task["id"]))
    assert (b64decode(found["input"]), found["json"], has_decoy(sim, "alpha")) == (data, False, True)
    ask(sim, "alpha", TaskRemove(tasks=(task["id"],)))
    assert not has_decoy(sim, "alpha")


def test_a_retry_has_the_original_input_and_options(world) -> None:
    sim, agents = world
    options = {"retries": 2, "deadline_s": 50, "swarms": ("beta",), "subtask_depth": 1, "memory_prefix": "job/"}
    task = failed(sim, input=b'{"id": 7}', **options)
    sim.world.run(60 * SECOND)
    again = wait(sim, {"id": retry(sim, task)[0]["retried_as"]})
    first, second = agents.runs[0].order, agents.runs[3].order
    assert (again["key"], again["attempt"], again["error"]) == ("order", 3, "a bad release")
    assert (second.input, second.raw, second.options) == (b'{"id": 7}', False, first.options)
    stored = sim.node("alpha").services.find(TaskStore).get(again["id"])
    assert (stored.duration_ms, stored.subtask_depth, len(stored.swarms)) == (50_000, 1, 1)


def test_retrying_twice_starts_one_task_and_resolves_the_failure(world) -> None:
    sim, agents = world
    task = failed(sim)
    agents.fails = lambda run: ""
    assert [(row["started"], row["retried_as"]) for row in retry(sim, task, dry_run=True)] == [(True, None)]
    assert keys(sim, unresolved=True) == ["order"]

    (first,) = retry(sim, task, task)
    restart(sim)
    assert keys(sim, unresolved=True) == []
    assert wait(sim, {"id": first["retried_as"]})["state"] == "DONE"
    sim.world.run(SECOND)
    assert retry(sim, task) == [{**first, "started": False}]
    row = show(sim, task)
    assert (row["retried_as"], row["retried_state"], len(agents.runs)) == (first["retried_as"], "DONE", 2)

    ask(sim, "alpha", TaskRemove(state=TaskState.DONE))
    assert (keys(sim), keys(sim, unresolved=True)) == (["order"], [])
    assert "already been run again" in retry(sim, task)[0]["reason"]


def test_only_the_newest_failure_of_a_key_is_unresolved_on_every_page(world) -> None:
    sim, agents = world
    failed(sim, "oldest")
    tasks = [failed(sim, key) for key in "abcd"]
    last = failed(sim, "a")
    sim.world.run(SECOND)
    agents.takes = 100 * SECOND
    assert [row["started"] for row in retry(sim, *tasks)] == [False, True, True, True]
    page = ask(sim, "alpha", TaskList(unresolved=True, limit=1))
    assert [row["id"] for row in page["tasks"]] == [last["id"]]
    assert keys(sim, unresolved=True, limit=1, before=page["next"]) == ["oldest"]


def test_a_task_that_cannot_be_retried_does_not_stop_the_others(world) -> None:
    sim, agents = world
    good = failed(sim)
    dependent = failed(sim, "dependent", after=(good["id"],))
    agents.fails = lambda run: ""
    done = submit(sim, wait_s=60)
    busy, _ = running(sim, agents)
    assert "not found" in refused(sim, "alpha", TaskRetry(tasks=(good["id"], "f" * 32))).message
    assert keys(sim, unresolved=True) == ["order"]
    assert [row["reason"] for row in retry(sim, done, busy, dependent, good)] == [
        "it has succeeded",
        "it has not ended",
        "it depends on other tasks: submit it again with --after",
        None,
    ]
    ask(sim, "alpha", TaskStop(task=busy["id"]))
    assert keys(sim, unresolved=True, state=TaskState.CANCELLED) == [busy["key"]]
    assert retry(sim, busy)[0]["started"]


def test_a_full_queue_leaves_the_remaining_tasks_unresolved(world, monkeypatch) -> None:
    sim, _ = world
    tasks = [failed(sim, key) for key in "ab"]
    monkeypatch.setattr("lending.protocol.borrower.api.submission.MAX_QUEUE", 1)
    first, second = retry(sim, *tasks)
    assert (first["started"], "queue is limited" in second["reason"]) == (True, True)
    assert keys(sim, unresolved=True) == ["b"]


def test_a_task_that_was_archived_without_its_input_is_listed_but_needs_no_attention(world, tmp_path) -> None:
    sim, _ = world
    task = failed(sim, input=b"7")
    sim.world.run(SECOND)
    database = sim["alpha"].archive._writer
    for table, part, length in ("tasks", "head", Task.__struct_fields__.index("kept_input")), ("bodies", "body", 5):
        (stored,) = database.execute(f"SELECT {part} FROM {table}").fetchone()
        as_in_0_8 = msgspec.msgpack.encode(msgspec.msgpack.decode(stored[4:])[:length])
        database.execute(f"UPDATE {table} SET {part} = ?", (_with_checksum(as_in_0_8),))
    assert (show(sim, task), keys(sim, key_prefix="ord")) == (task, ["order"])
    assert "before zenmesh 0.9" in refused(sim, "alpha", TaskGetInput(task=task["id"])).message
    assert "before zenmesh 0.9" in retry(sim, task)[0]["reason"]

    failed(sim, "newer")
    assert keys(sim, unresolved=True) == ["newer"]
    with serving_sim(sim, tmp_path, "alpha") as (alpha,):
        everything, named = (alpha("task", "retry", which) for which in ("--all", task["id"]))
    assert (everything.code, "started task" in everything.out, named.code) == (0, True, 6)
    assert f"cannot retry {task['id'][:8]}: the task's input was not kept" in " ".join(named.err.split())


@pytest.mark.long
def test_a_backup_retries_the_queens_task_only_after_taking_over() -> None:
    sim, agents = backed()
    agents.fails = lambda run: "a bad release"
    task = failed(sim, input=b"7")
    sim.world.run(5 * SECOND)
    (refusal,) = ask(sim, SPARE, TaskRetry(tasks=(task["id"],)))["tasks"]
    assert refusal["reason"] == "this node is a backup: retry the task on the queen's node"
    take_over(sim)
    assert ask(sim, SPARE, TaskRetry(tasks=(task["id"],)))["started"] == 1
    sim.world.run_until(lambda: len(agents.runs) == 2)
    assert agents.runs[1].order.input == b"7"


@pytest.mark.parametrize("age_days", [6, 8])
def test_a_retry_has_the_same_files_until_they_expire(world, age_days: int) -> None:
    sim, agents = world
    task, of_repository = failed(sim, files="ab" * 32), failed(sim, "code", files="cd" * 32, repo=True)
    for host in sim.hosts.values():
        host.clock_skew_ms += age_days * 24 * 3600 * 1000
    agents.fails = lambda run: ""
    sim.world.run(SECOND)
    row, other = retry(sim, task, of_repository)
    assert not other["started"]
    if age_days > 7:
        assert "7 days" in row["reason"]
    else:
        assert wait(sim, {"id": row["retried_as"]})["state"] == "DONE"
        assert agents.runs[-1].order.files == b"\xab" * 32
