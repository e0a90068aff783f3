"""Ended tasks leave memory for the archive, and keep their results, keys and effects there."""

from __future__ import annotations

import json
from base64 import b64decode
from dataclasses import replace

import pytest

from mesh.protocol.archive_io import ArchiveWritten
from mesh.protocol.commands import FailureKind
from mesh.protocol.effects import RecordKind
from mesh.protocol.work.borrower.store import DAY_MS, TaskStore
from mesh.protocol.work.commands import TaskGetOutput, TaskList, TaskRemove, TaskShow, TaskState, TaskWaitMany
from tests.support.borrower import ask, batch, pool, refused, restart, running, show, status, submit, town_of, wait
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import Town
from wire.time import SECOND


def listed(town: Town, **filters: object) -> list[str]:
    return [row["key"] for row in ask(town, "alpha", TaskList(**filters))["tasks"]]


def in_memory(town: Town) -> list[object]:
    return list(town.node("alpha").services.find(TaskStore).records())


def town_with_room_for(results: int) -> tuple[Town, SimulatedAgents]:
    town, agents = town_of({"beta": (pool(),)})
    context = town.node("alpha").context
    context.config = replace(context.config, archive_bytes=results * 22_000)
    agents.work = lambda run: json.dumps("x" * 20_000).encode()
    return town, agents


def test_an_archived_task_is_the_same_task() -> None:
    town, agents = town_of({"beta": (pool(),)})
    task = submit(town, key="nightly", wait_s=30)
    town.world.run(SECOND)
    assert in_memory(town) == []
    restart(town)
    assert in_memory(town) == []
    assert ask(town, "alpha", TaskShow(task=task["id"][:5])) == submit(town, key="nightly") == task
    assert (len(agents.runs), status(town)["work"]["tasks_done"]) == (1, 1)


@pytest.mark.parametrize("written", [False, True])
def test_a_crash_on_the_way_to_the_archive_leaves_the_task_once(written: bool) -> None:
    town, _ = town_of({"beta": (pool(),)})
    task, alpha = submit(town, wait_s=30), town["alpha"]
    town.world.run_until(lambda: bool(alpha.archive.totals().tasks) == written)
    assert RecordKind.ARCHIVED not in [kind for kind, _ in alpha.records]
    restart(town)
    assert ask(town, "alpha", TaskList())["tasks"] == [task]
    town.world.run(SECOND)
    assert (show(town, task), status(town)["work"]["tasks_done"], in_memory(town)) == (task, 1, [])


def test_archived_tasks_leave_the_journal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mesh.protocol.work.borrower.store.COMPACT_AFTER", 10)
    town, _ = town_of({"beta": (pool(),)})
    ask(town, "alpha", batch(10))
    town.world.run(3 * SECOND)
    assert RecordKind.TASK not in [kind for kind, _ in town["alpha"].records]
    restart(town)
    assert len(listed(town, state=TaskState.DONE)) == 10


def test_tasks_stay_in_the_journal_while_the_archive_fails() -> None:
    town, _ = town_of({"beta": (pool(),)})
    archive = town["alpha"].archive
    archive.write = lambda order: ArchiveWritten(error="the disk is full")
    task = submit(town, wait_s=30)
    restart(town)
    town.world.run(SECOND)
    assert "the disk is full" in str(status(town)["warnings"])
    assert refused(town, "alpha", TaskRemove(all=True)).kind is FailureKind.STORAGE
    del archive.write
    town.world.run(6 * SECOND)
    assert (show(town, task), in_memory(town)) == (task, [])
    assert "the disk is full" not in str(status(town)["warnings"])


def test_a_damaged_task_is_named_and_can_be_removed() -> None:
    town, _ = town_of({"beta": (pool(),)})
    task = submit(town, wait_s=30)
    town.world.run(SECOND)
    town["alpha"].archive._writer.execute("UPDATE tasks SET head = x'0102030405'")
    failure = refused(town, "alpha", TaskList())
    assert (failure.kind, task["id"] in failure.message) == (FailureKind.STORAGE, True)
    assert ask(town, "alpha", TaskRemove(tasks=(task["id"],)))["removed"] == 1
    assert listed(town) == []


def test_effects_are_archived_with_their_key_until_it_is_removed() -> None:
    town, agents = town_of({"beta": (pool(),)})
    agents.effects, agents.fails = ("mail",), lambda run: "no paper"
    for remove in (False, True, False):
        submit(town, key="nightly", wait_s=30)
        town.world.run(SECOND)
        assert in_memory(town) == []
        if remove:
            ask(town, "alpha", TaskRemove(all=True))
        restart(town)
    assert [run.granted[0][1:] for run in agents.runs] == [(True, ""), (False, "done"), (True, "")]


def test_removing_a_failed_task_keeps_the_effects_for_its_second_try() -> None:
    town, agents = town_of({"beta": (pool(),)})
    agents.effects, agents.fails = ("mail",), lambda run: "no paper"
    submit(town, key="nightly", wait_s=30)
    town.world.run(SECOND)
    again, _ = running(town, agents, 4, key="nightly")
    assert ask(town, "alpha", TaskRemove(all=True))["removed"] == 1
    wait(town, again)
    assert agents.runs[1].granted == [("mail", False, "done")]


def test_filters_and_pages_span_memory_and_archive() -> None:
    town, agents = town_of({"beta": (pool(),), "gamma": (pool("painter"),)})
    agents.fails = lambda run: "no paint" * (run.host == "gamma")
    for number in range(7):
        submit(town, type=("indexer", "painter")[number % 2], key=str(number), wait_s=30)
    running(town, agents, key="7")
    assert 1 < len(in_memory(town)) < 8
    assert listed(town, state=TaskState.FAILED) == listed(town, swarm="gamma") == ["1", "3", "5"]
    assert listed(town, type="indexer", limit=3) == ["4", "6", "7"]
    pages, cursor = [], None
    for _ in range(3):
        page = ask(town, "alpha", TaskList(limit=3, before=cursor, results=False))
        pages.append("".join(row["key"] for row in page["tasks"] if row["result"] is None))
        cursor = page["next"]
    assert (pages, cursor) == (["567", "234", "01"], None)


def test_only_ended_tasks_that_were_asked_for_are_removed() -> None:
    town, agents = town_of({"beta": (pool(),)})
    submit(town, key="unread")
    read = submit(town, key="read", wait_s=30)
    busy, _ = running(town, agents, key="busy")
    assert refused(town, "alpha", TaskRemove()).kind is FailureKind.USAGE
    assert "has not ended" in refused(town, "alpha", TaskRemove(tasks=(read["id"], busy["id"]))).message
    assert ask(town, "alpha", TaskRemove(older_than_s=60))["removed"] == 0
    assert ask(town, "alpha", TaskRemove(fetched=True))["removed"] == 1
    restart(town)
    assert listed(town) == ["unread", "busy"]


def test_fetched_results_go_first_and_status_warns_before_others_go() -> None:
    town, _ = town_with_room_for(3)

    def add(keys: str, wait_s: int = 0) -> tuple[str, str]:
        for key in keys:
            submit(town, key=key, wait_s=wait_s)
            town.world.run(SECOND)
        return "".join(listed(town)), " ".join(line for line in status(town)["warnings"] if "archive" in line)

    add("a")
    assert add("bcd", wait_s=30) == ("acd", "")
    kept, warning = add("ef")
    assert (kept, "task rm" in warning, "has removed" in warning) == ("aef", True, False)
    kept, warning = add("g")
    assert (kept, "has removed 1 " in warning) == ("efg", True)


def test_a_batch_waits_rather_than_lose_a_result() -> None:
    town, _ = town_with_room_for(3)
    ids = tuple(row["id"] for row in ask(town, "alpha", batch(6))["tasks"])
    town.world.run(3 * SECOND)
    assert refused(town, "alpha", batch(1, "more")).retry_after_s
    assert tuple(row["id"] for row in ask(town, "alpha", batch(6))["tasks"]) == ids, "it can be resumed"
    assert [len(row["result"]) for row in ask(town, "alpha", TaskWaitMany(tasks=ids))["tasks"]] == [20_000] * 6
    town.world.run(SECOND)
    assert len(ask(town, "alpha", batch(1, "more"))["tasks"]) == 1


@pytest.mark.parametrize(("clocks", "kept"), [(["alpha"], ["old", "new"]), (["alpha", "beta", "gamma"], ["new"])])
def test_old_tasks_expire_but_not_by_a_wrong_clock(clocks: list[str], kept: list[str]) -> None:
    town, _ = town_of({"alpha": (pool(),)})
    submit(town, key="old", wait_s=30)
    for name in clocks:
        town[name].clock_skew_ms = 91 * DAY_MS
    town.world.run(10 * SECOND)
    submit(town, key="new", wait_s=30)
    town.world.run(SECOND)
    assert listed(town) == kept


def test_a_failed_task_keeps_its_output_status_and_files() -> None:
    town, agents = town_of({"beta": (pool(),)})
    agents.ends = lambda run: {"error": "1 failed", "output": b"K\xf6ln\r\n", "exit_status": 1, "files": b"r" * 32}
    task = submit(town, data=b"\xff\x00", want_files=True, wait_s=30)
    town.world.run(SECOND)
    row = show(town, task)
    assert (agents.runs[0].order.input, agents.runs[0].order.raw) == (b"\xff\x00", True)
    assert (row["state"], row["result"], row["exit_status"], row["files"]) == ("FAILED", None, 1, "72" * 32)
    assert b64decode(ask(town, "alpha", TaskGetOutput(task=task["id"]))["output"]) == b"K\xf6ln\r\n"


def test_a_key_that_is_used_for_other_work_is_told() -> None:
    town, _ = town_of({"beta": (pool(),)})
    work = {"key": "report", "input": b"1"}
    first = submit(town, **work, wait_s=30)
    town.world.run(SECOND)
    assert submit(town, **work)["warnings"] == []
    for other in ({"input": b"2"}, {"type": "painter"}, {"input": b"null", "data": b"1"}, {"files": "ab" * 32}):
        row = submit(town, **(work | other))
        assert (row["id"], "other work" in str(row["warnings"])) == (first["id"], True), other
