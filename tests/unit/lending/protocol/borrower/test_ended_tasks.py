"""Ended tasks leave memory for the archive, and keep their results, keys and effects there."""

from __future__ import annotations

import json
from base64 import b64decode
from dataclasses import replace

import pytest
from msgspec import msgpack

from lending.protocol.borrower.records.store import DAY_MS, TaskStore
from lending.protocol.commands.task_commands import (
    CancelBatch,
    TaskGetOutput,
    TaskList,
    TaskRemove,
    TaskShow,
    TaskState,
    TaskSubmit,
    TaskWaitMany,
)
from lending.protocol.effects.archive_io import ArchiveWritten
from lending.storage.task_archive import _with_checksum
from mesh.protocol.commands import FailureKind
from mesh.protocol.effects import RecordKind
from tests.support.backed import SPARE, backed, take_over
from tests.support.borrower import ask, batch, pool, refused, restart, running, show, sim_of, status, submit, wait
from tests.support.lenders import pass_days
from tests.support.outcomes import mentions
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire.time import SECOND
from zenmesh.codes import code_in


def listed(sim: SimFederation, **filters: object) -> list[str]:
    return [row["key"] for row in ask(sim, "alpha", TaskList(**filters))["tasks"]]


def in_memory(sim: SimFederation) -> list[object]:
    return list(sim.node("alpha").services.find(TaskStore).records())


def sim_with_room_for(results: int) -> tuple[SimFederation, SimulatedAgents]:
    sim, agents = sim_of({"beta": (pool(),)})
    context = sim.node("alpha").context
    context.config = replace(context.config, archive_bytes=results * 22_000)
    agents.work = lambda run: json.dumps("x" * 20_000).encode()
    return sim, agents


def test_an_archived_task_is_the_same_task() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    task = submit(sim, key="nightly", wait_s=30)
    sim.world.run(SECOND)
    assert in_memory(sim) == []
    restart(sim)
    assert in_memory(sim) == []
    assert ask(sim, "alpha", TaskShow(task=task["id"][:5])) == submit(sim, key="nightly") == task
    assert (len(agents.runs), status(sim)["work"]["tasks_done"]) == (1, 1)


@pytest.mark.parametrize("written", [False, True])
def test_crash_during_archiving_keeps_exactly_one_copy_of_the_task(written: bool) -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    task, alpha = submit(sim, wait_s=30), sim["alpha"]
    sim.world.run_until(lambda: bool(alpha.archive.totals().tasks) == written)
    assert RecordKind.ARCHIVED not in [kind for kind, _ in alpha.records]
    restart(sim)
    assert ask(sim, "alpha", TaskList())["tasks"] == [task]
    sim.world.run(SECOND)
    assert (show(sim, task), status(sim)["work"]["tasks_done"], in_memory(sim)) == (task, 1, [])


@pytest.mark.long
def test_archived_tasks_leave_the_journal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lending.protocol.borrower.records.store.COMPACT_AFTER", 10)
    sim, _ = sim_of({"beta": (pool(),)})
    ask(sim, "alpha", batch(10))
    sim.world.run(3 * SECOND)
    assert RecordKind.TASK not in [kind for kind, _ in sim["alpha"].records]
    restart(sim)
    assert len(listed(sim, state=TaskState.DONE)) == 10


def test_tasks_stay_in_the_journal_while_the_archive_fails() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    archive = sim["alpha"].archive
    archive.write = lambda order: ArchiveWritten(error="the disk is full")
    task = submit(sim, wait_s=30)
    restart(sim)
    sim.world.run(SECOND)
    assert "the disk is full" in str(status(sim)["warnings"])
    assert refused(sim, "alpha", TaskRemove(all=True)).kind is FailureKind.STORAGE
    del archive.write
    sim.world.run(6 * SECOND)
    assert (show(sim, task), in_memory(sim)) == (task, [])
    assert "the disk is full" not in str(status(sim)["warnings"])


def test_a_damaged_task_is_named_and_can_be_removed() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    task = submit(sim, wait_s=30)
    sim.world.run(SECOND)
    sim["alpha"].archive._writer.execute("UPDATE tasks SET head = x'0102030405'")
    failure = refused(sim, "alpha", TaskList())
    assert (failure.kind, task["id"] in failure.message) == (FailureKind.STORAGE, True)
    assert ask(sim, "alpha", TaskRemove(tasks=(task["id"],)))["removed"] == 1
    assert listed(sim) == []


@pytest.mark.matrix
@pytest.mark.parametrize(("table", "part"), [("tasks", "head"), ("bodies", "body")])
def test_a_task_that_this_version_cannot_decode_is_named_and_can_be_removed(table: str, part: str) -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    task = submit(sim, wait_s=30)
    sim.world.run(SECOND)
    other = _with_checksum(msgpack.encode([task["id"], "of another form"]))
    sim["alpha"].archive._writer.execute(f"UPDATE {table} SET {part} = ?", (other,))
    failure = refused(sim, "alpha", TaskShow(task=task["id"]))
    assert (failure.kind, f"{task['id']} cannot be read" in failure.message) == (FailureKind.STORAGE, True)
    assert ask(sim, "alpha", TaskRemove(tasks=(task["id"],)))["removed"] == 1
    assert listed(sim) == []


@pytest.mark.long
def test_effects_are_archived_with_their_key_until_it_is_removed() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.effects, agents.fails = ("mail",), lambda run: "no paper"
    for remove in (False, True, False):
        submit(sim, key="nightly", wait_s=30)
        sim.world.run(SECOND)
        assert in_memory(sim) == []
        if remove:
            ask(sim, "alpha", TaskRemove(all=True))
        restart(sim)
    assert [run.granted[0][1:] for run in agents.runs] == [(True, ""), (False, "done"), (True, "")]


def test_the_effects_of_an_evicted_task_serve_only_the_same_request() -> None:
    sim, agents = sim_with_room_for(1)
    agents.effects, agents.work = ("pay",), lambda run: json.dumps("x" * 30_000).encode()
    submit(sim, key="refund", input=b"7", wait_s=30)
    sim.world.run_until(lambda: not listed(sim))
    assert (
        code_in(refused(sim, "alpha", TaskSubmit(type="indexer", key="refund", input=b"700")).message) == "key_reused"
    )
    submit(sim, key="refund", input=b"7", wait_s=30)
    assert [run.granted[0][1:] for run in agents.runs] == [(True, ""), (False, "done")]


def test_removing_a_failed_task_keeps_its_effects_for_a_retry() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.effects, agents.fails = ("mail",), lambda run: "no paper"
    submit(sim, key="nightly", wait_s=30)
    sim.world.run(SECOND)
    again, _ = running(sim, agents, 4, key="nightly")
    assert ask(sim, "alpha", TaskRemove(all=True))["removed"] == 1
    wait(sim, again)
    assert agents.runs[1].granted == [("mail", False, "done")]


@pytest.mark.long
@pytest.mark.parametrize("by_task", [False, True])
def test_one_command_cancels_a_batch_and_starts_none_of_its_waiting_tasks(by_task) -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.takes = 100 * SECOND
    tasks = ask(sim, "alpha", batch(4, batch="nightly"))["tasks"]
    ask(sim, "alpha", batch(1, "other", batch="other"))
    sim.world.run_until(lambda: bool(agents.runs))
    restart(sim)
    cancel = CancelBatch(batch=tasks[2]["id"][:8] if by_task else "nightly")
    assert ask(sim, "alpha", cancel) == {"batch": "nightly", "cancelled": 4}
    sim.world.run_until(lambda: listed(sim, state=TaskState.RUNNING) == ["other0"])
    assert {run.order.key for run in agents.runs} <= {"k0", "other0"}
    assert refused(sim, "alpha", cancel).kind is FailureKind.REJECTED


@pytest.mark.long
def test_filters_and_pages_span_memory_and_archive() -> None:
    sim, agents = sim_of({"beta": (pool(),), "gamma": (pool("painter"),)})
    agents.fails = lambda run: "no paint" * (run.host == "gamma")
    for number in range(7):
        submit(sim, type=("indexer", "painter")[number % 2], key=str(number), wait_s=30)
    running(sim, agents, key="7")
    assert 1 < len(in_memory(sim)) < 8
    assert listed(sim, state=TaskState.FAILED) == listed(sim, swarm="gamma") == ["1", "3", "5"]
    assert listed(sim, type="indexer", limit=3) == ["4", "6", "7"]
    pages, cursor = [], None
    for _ in range(3):
        page = ask(sim, "alpha", TaskList(limit=3, before=cursor, results=False))
        pages.append("".join(row["key"] for row in page["tasks"] if row["result"] is None))
        cursor = page["next"]
    assert (pages, cursor) == (["567", "234", "01"], None)


def test_only_ended_tasks_that_were_asked_for_are_removed() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    submit(sim, key="unread")
    read = submit(sim, key="read", wait_s=30)
    busy, _ = running(sim, agents, key="busy")
    assert refused(sim, "alpha", TaskRemove()).kind is FailureKind.USAGE
    assert "has not ended" in refused(sim, "alpha", TaskRemove(tasks=(read["id"], busy["id"]))).message
    assert ask(sim, "alpha", TaskRemove(older_than_s=60))["removed"] == 0
    assert ask(sim, "alpha", TaskRemove(fetched=True))["removed"] == 1
    restart(sim)
    assert listed(sim) == ["unread", "busy"]


@pytest.mark.long
def test_a_full_archive_evicts_fetched_results_and_keeps_the_others_for_seven_days() -> None:
    sim, _ = sim_with_room_for(3)

    def add(keys: str, wait_s: int = 0) -> tuple[str, str]:
        for key in keys:
            submit(sim, key=key, wait_s=wait_s)
            sim.world.run(SECOND)
        return "".join(listed(sim)), " ".join(line for line in status(sim)["warnings"] if "archive" in line)

    def wait_days(days: int) -> None:
        pass_days(sim, days)
        sim.world.run(10 * SECOND)
        ask(sim, "alpha", TaskRemove(key="unknown"))  # it writes the archive

    add("a")
    assert add("bcd", wait_s=30) == ("acd", "")
    kept, warning = add("ef")
    assert (kept, "task rm" in warning, "were removed" in warning) == ("aef", True, False)
    assert add("g")[0] == "aefg"
    wait_days(6)
    assert mentions(refused(sim, "alpha", TaskSubmit(type="indexer")).message, "full", "task rm")
    wait_days(2)
    kept, warning = add("h", wait_s=30)
    assert (kept, mentions(warning, "1 unfetched result(s)", "removed")) == ("efg", True)


@pytest.mark.long
def test_copies_of_fetched_results_do_not_block_new_tasks_after_a_takeover() -> None:
    sim, agents = backed()
    context = sim.node(SPARE).context
    context.config = replace(context.config, archive_bytes=30_000)
    agents.work = lambda run: json.dumps("x" * 20_000).encode()
    for key in "abc":
        submit(sim, key=key, wait_s=30)
    sim.world.run(5 * SECOND)
    take_over(sim)
    assert [row["key"] for row in ask(sim, SPARE, TaskList())["tasks"]] == ["c"]
    assert ask(sim, SPARE, TaskSubmit(type="indexer", wait_s=60))["state"] == "DONE"


def test_a_batch_waits_rather_than_lose_a_result() -> None:
    sim, _ = sim_with_room_for(3)
    ids = tuple(row["id"] for row in ask(sim, "alpha", batch(6))["tasks"])
    sim.world.run(3 * SECOND)
    assert refused(sim, "alpha", batch(1, "more")).retry_after_s
    assert tuple(row["id"] for row in ask(sim, "alpha", batch(6))["tasks"]) == ids, "it can be resumed"
    assert [len(row["result"]) for row in ask(sim, "alpha", TaskWaitMany(tasks=ids))["tasks"]] == [20_000] * 6
    sim.world.run(SECOND)
    assert len(ask(sim, "alpha", batch(1, "more"))["tasks"]) == 1


@pytest.mark.long
@pytest.mark.parametrize(("clocks", "kept"), [(["alpha"], ["old", "new"]), (["alpha", "beta", "gamma"], ["new"])])
def test_old_tasks_expire_but_not_by_a_wrong_clock(clocks: list[str], kept: list[str]) -> None:
    sim, _ = sim_of({"alpha": (pool(),)})
    submit(sim, key="old", wait_s=30)
    for name in clocks:
        sim[name].clock_skew_ms = 91 * DAY_MS
    sim.world.run(10 * SECOND)
    submit(sim, key="new", wait_s=30)
    sim.world.run(SECOND)
    assert listed(sim) == kept


def test_a_failed_task_keeps_its_output_status_and_files() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.ends = lambda run: {"error": "1 failed", "output": b"K\xf6ln\r\n", "exit_status": 1, "files": b"r" * 32}
    task = submit(sim, data=b"\xff\x00", want_files=True, wait_s=30)
    sim.world.run(SECOND)
    row = show(sim, task)
    assert (agents.runs[0].order.input, agents.runs[0].order.raw) == (b"\xff\x00", True)
    assert (row["state"], row["result"], row["exit_status"], row["files"]) == ("FAILED", None, 1, "72" * 32)
    assert b64decode(ask(sim, "alpha", TaskGetOutput(task=task["id"]))["output"]) == b"K\xf6ln\r\n"
