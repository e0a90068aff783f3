"""A call whose subtask has run its cancellation handlers gets a new subtask, after all cleanups have ended."""

from __future__ import annotations

from copy import copy

import pytest

from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.borrower.api.tree import ShowTree
from lending.protocol.commands.task_commands import TaskRemove
from tests.support.borrower import ask, pool, show, sim_of
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker
from tests.unit.lending.protocol.borrower.steps.test_replay_support import end
from wire.time import SECOND
from zenmesh.agent_contract import CANCELLED, HAS_HANDLERS


@pytest.fixture
def caller() -> Worker:
    return Worker(*sim_of({"beta": (pool(),), "gamma": (pool("other", count=4),)}), subtask_depth=2)


def start(caller: Worker) -> str:
    return caller.answer(caller.call("start")).subtask


def worker_of(caller: Worker, task_id: str, *, is_cleanup: bool = False) -> Worker:
    """Wait for a run of the task or of its cleanup, and return a worker for it."""

    def runs() -> list:
        found = (run for run in caller.agents.runs if (run.order.task, run.order.cleanup) == (task_id, is_cleanup))
        return [run for run in found if run.ended is None]

    caller.sim.world.run_until(runs)
    worker = copy(caller)
    worker.run = runs()[-1]
    return worker


def start_with_handlers(caller: Worker) -> str:
    worker = worker_of(caller, subtask := start(caller))
    assert (worker.get("reserve"), worker.get(CANCELLED)) == (None, None)
    worker.put("reserve", b"7")
    worker.put(HAS_HANDLERS, b"null")
    return subtask


@pytest.mark.parametrize("is_rerun", [False, True], ids=["call cancelled", "caller cancelled"])
def test_a_call_gets_one_new_subtask_after_each_cleanup(caller: Worker, is_rerun: bool) -> None:
    sim = caller.sim
    for _ in range(2):
        subtask = start_with_handlers(caller)
        if is_rerun:
            caller.cancel()
            caller.submit(subtask_depth=2)
        else:
            caller.answer(caller.call("cancel"))
        cleanup = start(caller)
        waiting = caller.call("wait")
        worker = worker_of(caller, subtask, is_cleanup=True)
        sim.world.run(SECOND)
        assert waiting not in caller.answers
        end(worker, value=b"null")
        assert (caller.answer(waiting).subtask, show(sim, {"id": cleanup})["error_code"]) == ("", "cleaned_up")
    last = start(caller)
    assert ask(sim, "alpha", TaskRemove(tasks=(subtask, cleanup)))["removed"] == 2
    sim.restart("alpha")
    assert start(caller) == last
    end(worker_of(caller, last), value=b"8")
    assert caller.answer(caller.call("wait")).result.value == b"8"
    entries = ask(sim, "alpha", ShowTree(task=caller.task["id"]))["entries"]
    assert not any(entry["reused"] for entry in entries)


def test_a_call_fails_until_a_failed_cleanup_has_been_retried(caller: Worker) -> None:
    subtask = start_with_handlers(caller)
    caller.answer(caller.call("cancel"))
    cleanup = start(caller)
    end(worker_of(caller, subtask, is_cleanup=True), error="the handler failed", is_permanent=True)
    assert f"zenmesh task retry {cleanup[:8]}" in caller.answer(caller.call("start")).error
    ask(caller.sim, "alpha", TaskRetry(tasks=(cleanup,)))
    caller.sim.world.run(5 * SECOND)
    end(worker_of(caller, subtask, is_cleanup=True), value=b"null")
    assert start_with_handlers(caller) not in (subtask, cleanup)


def test_a_call_also_waits_for_the_cleanups_below_its_subtask(caller: Worker) -> None:
    subtask = start_with_handlers(caller)
    inner = start_with_handlers(worker_of(caller, subtask))
    caller.answer(caller.call("cancel"))
    end(worker_of(caller, subtask, is_cleanup=True), value=b"null")
    cleanup = start(caller)
    end(worker_of(caller, inner, is_cleanup=True), value=b"null")
    assert show(caller.sim, {"id": cleanup})["error_code"] == "cleaned_up"
    assert start_with_handlers(caller) not in (subtask, inner, cleanup)


@pytest.mark.parametrize("swarms", [(), ("alpha", "beta")], ids=["the agent's choice", "the user's choice"])
def test_a_subtasks_cleanup_reaches_an_open_agent_only_if_the_subtask_could(swarms: tuple[str, ...]) -> None:
    own = pool("other", lend_to=(), closed=True), pool("shell", lend_to=())
    caller = Worker(*sim_of({"alpha": own, "beta": (pool(),)}), subtask_depth=2, swarms=swarms)
    subtask = caller.answer(caller.call("start", swarms=["alpha"], subtask_depth=1)).subtask
    worker_of(caller, subtask).put(HAS_HANDLERS, b"null")
    caller.cancel()
    cleanup = worker_of(caller, subtask, is_cleanup=True)
    assert ("not lent to beta" in cleanup.answer(cleanup.call("start", type="shell")).error) == (not swarms)
