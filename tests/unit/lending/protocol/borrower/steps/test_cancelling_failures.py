"""Cancelling a failed task runs its `on_cancel` handlers, unless a retry has continued with its steps."""

import pytest

from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.commands.task_commands import TaskRemove, TaskStop, TaskSubmit
from tests.support.borrower import ask, pool, refused, show, sim_of, submit
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker
from tests.unit.lending.protocol.borrower.steps.test_replay_support import end, start
from tests.unit.lending.protocol.borrower.steps.test_undone_calls import start_with_handlers, worker_of
from zenmesh.agent_contract import HAS_HANDLERS


def failed(*, has_handlers: bool = True) -> tuple[Worker, TaskStop]:
    worker = start()
    if has_handlers:
        worker.put(HAS_HANDLERS, b"null")
    end(worker, error="the service is down")
    return worker, TaskStop(task=worker.task["id"])


def test_the_handlers_run_once() -> None:
    worker, stop = failed()
    worker.sim.restart("alpha")
    assert show(worker.sim, worker.task)["cleanup_state"] is None
    row = ask(worker.sim, "alpha", stop)
    assert (row["state"], row["cleanup_state"]) == ("FAILED", "pending")
    end(worker_of(worker, stop.task, is_cleanup=True), value=b"null")
    assert refused(worker.sim, "alpha", stop).message.code == "task_ended"
    assert (show(worker.sim, worker.task)["cleanup_state"], len(worker.agents.runs)) == ("done", 2)


def test_input_can_be_corrected_only_after_the_handlers_have_run() -> None:
    worker, stop = failed()
    correction = TaskSubmit(type="indexer", key="order", input=b"700")
    assert f"task cancel {stop.task[:8]}" in refused(worker.sim, "alpha", correction).message
    ask(worker.sim, "alpha", stop)
    end(worker_of(worker, stop.task, is_cleanup=True), value=b"null")
    assert not submit(worker.sim, key="order", input=b"700")["ended_ms"]


def test_a_task_without_handlers_has_already_ended() -> None:
    worker, stop = failed(has_handlers=False)
    assert refused(worker.sim, "alpha", stop).message.code == "task_ended"


def test_a_retried_task_is_refused_even_after_its_retry_was_removed() -> None:
    worker, stop = failed()
    retry = ask(worker.sim, "alpha", TaskRetry(tasks=(stop.task,)))["tasks"][0]["retried_as"]
    assert f"was retried as task {retry[:8]}" in refused(worker.sim, "alpha", stop).message
    end(worker_of(worker, retry), value=b"1")
    ask(worker.sim, "alpha", TaskRemove(tasks=(retry,)))
    assert "has been run again" in refused(worker.sim, "alpha", stop).message


@pytest.mark.parametrize("is_retry", [False, True], ids=["first run", "retry"])
@pytest.mark.parametrize("has_failed", [False, True], ids=["running", "failed"])
def test_the_handlers_of_a_failed_subtask_run_too(is_retry: bool, has_failed: bool) -> None:
    caller = Worker(*sim_of({"beta": (pool(count=2),), "gamma": (pool("other"),)}), subtask_depth=1)
    end(worker_of(caller, subtask := start_with_handlers(caller)), error="the service is down")
    if is_retry:
        end(caller, error="the call has failed")
        caller.submit(subtask_depth=1)
    if has_failed:
        end(caller, error="the task has failed")
        correction = TaskSubmit(type="indexer", key="order", input=b"700")
        assert "on_cancel handlers" in refused(caller.sim, "alpha", correction).message
    caller.cancel()
    assert show(caller.sim, {"id": subtask})["cleanup_state"] == "pending"
