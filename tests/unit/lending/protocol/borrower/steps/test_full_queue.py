"""The calls and starts of a running task succeed or wait when the node is full. They never fail, or deadlock."""

from __future__ import annotations

import json

import pytest

from lending.protocol.borrower.api import submission
from lending.protocol.borrower.scheduling import delays
from lending.protocol.borrower.sessions import admission
from lending.protocol.commands.task_commands import TaskList, TaskStop, TaskSubmit
from lending.protocol.effects.agent_io import RunCall, SubtaskRequest
from lending.protocol.effects.call_io import CallExecuted, ExecuteCall, ForTask
from tests.support.borrower import ask, name_of, pool, refused, sim_of, submit
from tests.support.lenders import tell
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker
from wire.time import SECOND


@pytest.fixture
def caller(monkeypatch) -> Worker:
    """A running task on a node whose queue is full. The only agent of type "other" is busy."""
    sim, agents = sim_of({"beta": (pool(),), "gamma": (pool("other"),)})
    worker = Worker(sim, agents, subtask_depth=1, session="chat")
    monkeypatch.setattr(submission, "MAX_QUEUE", 1)
    monkeypatch.setattr(submission, "RESERVE_TASKS", 2)
    for key in "running", "queued":
        submit(sim, type="other", key=key)
        sim.world.run(SECOND)
    assert refused(sim, "alpha", TaskSubmit(type="other")).retry_after_s
    return worker


def send(caller: Worker, name: str, **options) -> int:
    text = json.dumps({"type": "other", **options}).encode()
    return caller.send(name, subtask=SubtaskRequest("start", "hash", text, b"7"))


def others(caller: Worker) -> list[dict]:
    return ask(caller.sim, "alpha", TaskList(type="other"))["tasks"]


@pytest.mark.parametrize("options", [{}, {"detach": True}])
def test_beyond_the_reserve_a_caller_submits_one_task_at_a_time(caller: Worker, options: dict) -> None:
    assert [caller.answer(send(caller, name, **options)).error for name in "abc"] == [""] * 3
    fourth = send(caller, "d", **options)
    caller.sim.world.run(5 * SECOND)
    assert (fourth in caller.answers, len(others(caller))) == (False, 5)
    ask(caller.sim, "alpha", TaskStop(task=others(caller)[-1]["id"]))
    assert (caller.answer(fourth).error, len(others(caller))) == ("", 6)


def test_a_caller_does_not_wait_for_tasks_that_need_its_own_agent(caller: Worker) -> None:
    assert [caller.answer(send(caller, name, type="indexer", detach=True)).error for name in "abcde"] == [""] * 5


def test_a_submission_through_the_task_socket_waits_too(caller: Worker) -> None:
    sim, orders = caller.sim, []
    for name in "abc":
        caller.answer(send(caller, name))
    sim.world.instruct = lambda host, order: orders.append(order) if isinstance(order, ExecuteCall) else None
    tell(sim, "beta", RunCall(run=caller.run.order.run, call=1, operation="task/submit", body=b"{}"))
    sim.world.run_until(lambda: orders)
    failure = refused(sim, "alpha", ForTask(run=name_of(caller.run), operation=TaskSubmit(type="other")))
    tell(sim, "alpha", CallExecuted(call=orders.pop(), failure=failure))
    sim.world.run_until(lambda: orders)  # instead of an error for the agent, the lender sends the call again


def test_a_delayed_start_has_a_reserve_and_then_waits(caller: Worker, monkeypatch) -> None:
    monkeypatch.setattr(delays, "MAX_DELAYED", 10)
    for _ in range(10):
        task = submit(caller.sim, delay_s=3600)
    assert caller.answer(send(caller, "a", detach=True, delay_s=3600)).error == ""
    second = send(caller, "b", detach=True, delay_s=3600)
    caller.sim.world.run(5 * SECOND)
    assert second not in caller.answers
    ask(caller.sim, "alpha", TaskStop(task=task["id"]))
    assert caller.answer(second).error == ""


def test_a_task_can_start_another_in_its_full_session(caller: Worker, monkeypatch) -> None:
    monkeypatch.setattr(admission, "MAX_OPEN", 1)
    assert caller.answer(send(caller, "a", type="indexer", session="chat", detach=True)).error == ""
