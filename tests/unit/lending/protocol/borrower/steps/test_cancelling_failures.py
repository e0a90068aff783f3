"""Cancelling a failed task runs its `on_cancel` handlers, unless a retry has continued with its steps."""

from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.commands.task_commands import TaskRemove, TaskStop
from tests.support.borrower import ask, pool, refused, show, sim_of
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


def test_the_handlers_of_a_failed_subtask_run_too() -> None:
    caller = Worker(*sim_of({"beta": (pool(),), "gamma": (pool("other"),)}), subtask_depth=1)
    end(worker_of(caller, subtask := start_with_handlers(caller)), error="the service is down")
    end(caller, error="the call has failed")
    ask(caller.sim, "alpha", TaskStop(task=caller.task["id"]))
    assert show(caller.sim, {"id": subtask})["cleanup_state"] == "pending"
