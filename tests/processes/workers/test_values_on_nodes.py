"""On real nodes, unset fields and time zones arrive unchanged, and context variables end with their task."""

import importlib
import sys
from datetime import datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

import zenmesh

pytestmark = pytest.mark.processes

PATIENCE_S = 120
MORNING = datetime(2027, 3, 27, 9, tzinfo=ZoneInfo("Europe/Berlin"))


@pytest.fixture(scope="module")
def workers():
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(Path(__file__).parent / "project")
        yield importlib.import_module("value_workers")
    del sys.modules["value_workers"]


@pytest.fixture(scope="module")
def mesh(workers):
    with zenmesh.LocalFederation("owner", "shop") as mesh:
        mesh["owner"].lend("echo", "value_workers:echo")
        yield mesh


@pytest.fixture
def change(workers):
    return workers.Change(name="Anna", at=MORNING)


def assert_unchanged(*changes):
    for one in changes:
        assert (one.model_dump(exclude_unset=True), one.at.tzinfo) == (
            {"name": "Anna", "at": MORNING},
            MORNING.tzinfo,
        )


@pytest.mark.parametrize("options", [{}, {"session": "user/42"}])
def test_input_and_result(mesh, workers, change, options):
    task = mesh["shop"].submit("echo", change, **options)
    assert_unchanged(task.result(PATIENCE_S, result_type=workers.Change))
    assert task.result() == {"name": "Anna", "email": None, "at": "2027-03-27T09:00:00+01:00"}


def test_batch(mesh, workers, change):
    assert_unchanged(*mesh["shop"].map("echo", [change] * 3, result_type=workers.Change))


@pytest.mark.parametrize("hosted", [False, True])
def test_step_call_answer_and_message(mesh, workers, change, hosted):
    mesh["owner"].lend(type_ := f"converse-{int(hosted)}", "value_workers:converse", hosted=hosted)
    task = mesh["shop" if hosted else "owner"].submit(type_, change, subtask_depth=1)
    task.send("change", change)
    task.wait_for_question(PATIENCE_S)
    task.answer(value=change)
    changes = task.result(PATIENCE_S, result_type=workers.Seen).changes
    assert len(changes) == 5
    assert_unchanged(*changes)


@pytest.mark.parametrize("retries", [0, 1])
def test_retry_and_rerun_of_an_agent_without_a_result_type(mesh, workers, change, retries):
    mesh["owner"].lend("fail-first", "value_workers:fail_first")
    task = mesh["shop"].submit("fail-first", change, retries=retries)
    if not retries:
        assert task.wait(PATIENCE_S)["state"] == "FAILED"
        task = task.retry()
    assert_unchanged(task.result(PATIENCE_S, result_type=workers.Change))


def test_unknown_field_is_refused(mesh):
    with pytest.raises(zenmesh.TaskFailed, match="emial: the agent has no such field") as failed:
        mesh["shop"].submit("echo", {"emial": "ann@example.org"}, retries=2).result(PATIENCE_S)
    assert failed.value.error_code == "invalid_input"


@pytest.mark.parametrize(
    ("worker", "concurrency"), [("plain", 1), ("wrapping", 1), ("awaiting", 1), ("awaiting", 4), ("in_trio", 4)]
)
def test_context_variables_end_with_their_task(mesh, worker, concurrency):
    type_ = f"{worker.replace('_', '-')}-{concurrency}"
    mesh["owner"].lend(type_, f"value_workers:{worker}", count=1, concurrency=concurrency)
    results = [mesh["shop"].submit(type_, tenant).result(PATIENCE_S) for tenant in ("acme", None)]
    assert results == [["acme", "acme", "eu"], ["nobody", "nobody", "eu"]]
