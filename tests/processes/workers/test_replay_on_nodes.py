"""Replay on real nodes: generated programs with crashes, cancellation handlers, and retries of a whole task."""

from __future__ import annotations

import random
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

import zenmesh
from tests.support import generated_workers
from tests.support.generated_workers import (
    ANY_LOOP,
    ASYNCIO,
    LEAVES,
    SINCE_0_10,
    Ledger,
    find_contradiction,
    generate,
)
from tests.support.processes import patiently
from zenmesh.testing import Federation

pytestmark = pytest.mark.processes

PATIENCE_S = 180
WORKERS = """
import asyncio, pathlib, time
from zenmesh.agent import Failed, agent

class Full(Exception): pass

def note(task, what):
    with open(task.input, "a") as ledger:
        print(what, file=ledger)
    return what

def noted(task):
    path = pathlib.Path(task.input)
    return path.read_text().splitlines() if path.exists() else []

async def seats(task):
    def reserve():
        note(task, "reserving")
        while task.key in ("acting", "paying") and "cancelled" not in noted(task): time.sleep(0.01)
        time.sleep(0.5)
        return "seat"

    seat = await task.step_async("reserve", reserve, once=True)
    task.on_cancel("release", note, task, f"released {seat} of {task.id}")
    if task.key == "paying":
        return seat
    if task.key == "acting":
        await task.step_async("ship", note, task, "shipped")
    if task.key.startswith("failing"):
        raise ConnectionError("the fraud service is down")
    await task.sleep_async(86400, name="hold")
    await task.step_async("buy", note, task, "bought", once=True)

@agent
def trip(task):
    def hotel():
        if "full" not in noted(task): raise Full(note(task, "full"))
        return note(task, "hotel")

    task.step("flight", note, task, "flight", once=True)
    try:
        task.step("hotel", hotel)
    except Full:
        task.step("undo", note, task, "undo", once=True)
        raise Failed("the hotel is full", retry=False)

@agent(concurrency=2)
async def pay(task):
    order = {"usd": 100}
    await task.step_async("discount", lambda order: order.update(usd=90), order)
    await task.step_async("connect", lambda: 1 / ("tried" in noted(task) or not note(task, "tried")))
    return await task.step_async("charge", lambda: note(task, f"paid {order['usd']}"), once=True)

async def checkout(task):
    return await task.call("pay", task.input, retries=1)
"""


@pytest.fixture(scope="module")
def federation(tmp_path_factory) -> Iterator[Federation]:
    project = tmp_path_factory.mktemp("project")
    shutil.copy(generated_workers.__file__, project / "generated.py")
    (project / "bookings.py").write_text(WORKERS)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(project)
        patch.chdir(project)
        with Federation("a", "b", "c") as federation:
            federation["b"].lend("asyncio", "generated:asyncio_worker", count=2)
            federation["c"].lend("trio", "generated:trio_worker")
            federation["c"].lend("other", "generated:other")
            federation["b"].lend("seats", "bookings:seats", concurrency=4)
            federation["c"].lend("trip", "bookings:trip")
            federation["b"].lend("pay", "bookings:pay")
            federation["b"].lend("checkout", "bookings:checkout")
            yield federation


@pytest.mark.parametrize("seeds", [range(4), pytest.param(range(4, 64), marks=pytest.mark.soak)], ids=str)
def test_generated_programs_take_one_path_shared_and_unshared(federation, tmp_path: Path, seeds: range) -> None:
    node, tasks = federation["a"], {}
    for seed in seeds:
        loop = "trio" if seed % 4 == 3 else "asyncio"
        program = generate(seed, LEAVES + SINCE_0_10 + 2 * (ANY_LOOP + (ASYNCIO if loop == "asyncio" else [])))
        given = {"seed": seed, "program": program, "crash_at": random.Random(seed).randint(1, 6)}
        (ledger := tmp_path / str(seed)).touch()
        tasks[ledger] = node.submit(loop, {**given, "ledger": str(ledger)}, subtask_depth=1, shared=seed % 2 == 1)
    for _ in patiently(PATIENCE_S + 10 * len(seeds)):
        rows = [node.task(task.id).info for task in tasks.values()]
        if all(row["ended_ms"] for row in rows):
            break
        for row in rows:
            if row["reason_code"] == "waits_for_answer" and row["question"]:  # only once it has been suspended
                node.task(row["id"]).answer(row["question"]["id"], value="yes")
    for ledger, task in tasks.items():
        assert find_contradiction(Ledger(str(ledger)), task.result(0)) == "", f"seed {ledger.name}"


@pytest.mark.parametrize(("key", "shared"), [("sleeping", True), ("acting", False)])
def test_a_cancelled_task_is_cleaned_up_and_cannot_be_resumed(federation, tmp_path: Path, key, shared) -> None:
    node, ledger = federation["a"], tmp_path / "ledger"
    task = node.submit("seats", str(ledger), key=key, shared=shared)
    federation.wait_for(ledger.exists if key == "acting" else lambda: node.task(task.id).info["reason_code"] == key)
    with suppress(zenmesh.WaitTimeout):
        task.cancel(timeout=0)
    with ledger.open("a") as file:
        print("cancelled", file=file)
    federation.wait_for(lambda: node.task(key=key).info["error_code"] == "cleaned_up")
    with pytest.raises(zenmesh.TaskFailed, match="new key"):
        node.submit("seats", str(ledger), key=key, shared=shared).result(PATIENCE_S)
    assert sorted(ledger.read_text().splitlines()) == ["cancelled", f"released seat of {task.id}", "reserving"]


def test_a_task_that_returns_after_a_running_action_is_not_cancelled(federation, tmp_path: Path) -> None:
    ledger = tmp_path / "ledger"
    task = federation["a"].submit("seats", str(ledger), key="paying", shared=True)
    federation.wait_for(ledger.exists)
    with pytest.raises(zenmesh.WaitTimeout, match="--abandon"):
        task.cancel(timeout=0)
    with ledger.open("a") as file:
        print("cancelled", file=file)
    assert (task.cancel(timeout=PATIENCE_S), task.result(0)) == (False, "seat")


@pytest.mark.parametrize("shared", [False, True])
def test_cancelling_a_failed_task_runs_its_handlers_unless_it_was_retried(federation, tmp_path: Path, shared) -> None:
    ledger = tmp_path / "ledger"
    first = federation["a"].submit("seats", str(ledger), key=f"failing/{shared}", shared=shared)
    first.wait(PATIENCE_S)
    retry = first.retry()
    assert retry.wait(PATIENCE_S)["state"] == "FAILED"
    with pytest.raises(zenmesh.Rejected, match="was retried"):
        first.cancel()
    assert (retry.cancel(), retry.cancel()) == (True, False)
    federation.wait_for(lambda: retry.refresh()["cleanup_state"] == "done")
    assert ledger.read_text().splitlines() == ["reserving", f"released seat of {retry.id}"]


def test_a_rollback_is_permanent_even_if_the_task_is_retried(federation, tmp_path: Path) -> None:
    task = federation["a"].submit("trip", str(tmp_path / "ledger"), retries=2)
    assert (task.wait(PATIENCE_S)["error_code"], len(task.info["attempts"])) == ("failed_permanently", 1)
    assert task.retry().wait(PATIENCE_S)["error"] == "the hotel is full"
    assert (tmp_path / "ledger").read_text().split() == ["flight", "full", "undo"]


@pytest.mark.parametrize(("type_", "shared"), [("pay", False), ("pay", True), ("checkout", False)])
def test_a_person_accepts_the_warning_that_has_stopped_a_task(federation, tmp_path: Path, type_, shared) -> None:
    ledger, node = tmp_path / "ledger", federation["a"]
    stopped = node.submit(type_, str(ledger), retries=3, subtask_depth=1, shared=shared)
    assert stopped.wait(PATIENCE_S)["state"] == "FAILED"
    assert stopped.info["warning_codes"] == ["change_lost"] * 2  # from the first attempt, and from the replay
    again = stopped.retry()
    assert again.wait(PATIENCE_S)["state"] == "FAILED"
    assert ledger.read_text().splitlines() == ["tried"]

    continued = again.retry(accept_warnings=True)
    assert continued.result(PATIENCE_S) == "paid 100"
    assert continued.info["warning_codes"] == ["change_lost"]
    assert "step 'discount' changed the variable 'order'" in continued.info["warnings"][0]
