"""A run that reaches its time limit fails once, even if its lease expires while the agent is being killed."""

from __future__ import annotations

import pytest

from lending.protocol.commands.task_commands import GetLeases, RequestAgents, TaskSubmit
from lending.protocol.effects.agent_io import RunEnded, StopRun
from tests.support.lenders import ask, ended, lenders, pool, shown, submit, tell
from wire.time import SECOND

TIMED_OUT = "the run timed out after 8 s"


def with_blocked_agent():
    """Return a federation in which beta's agent never finishes, and ignores requests to stop."""
    sim, agents = lenders(beta=pool(max_duration_s=8))
    agents.takes = 3600 * SECOND
    sim.world.instruct = lambda host, order: isinstance(order, StopRun) or agents.take(host, order)
    return sim, agents


@pytest.mark.matrix
@pytest.mark.parametrize("held", [False, True])
def test_a_blocked_run_fails_once_with_the_runtimes_reason(held: bool) -> None:
    sim, agents = with_blocked_agent()
    if held:
        ask(sim, "alpha", RequestAgents(type="indexer", duration_s=8))
    task = submit(sim)
    sim.world.run(25 * SECOND)  # includes two renewals of the expired lease
    tell(sim, "beta", RunEnded(run=agents.runs[0].order.run, error=TIMED_OUT))
    task = shown(sim, task)
    assert (task["state"], task["attempt"], task["error"]) == ("FAILED", 1, TIMED_OUT)
    sim.world.run(2 * SECOND)
    assert ask(sim, "alpha", GetLeases())["leases"] == []


@pytest.mark.long
def test_a_run_is_lost_if_the_runtime_never_stops_it() -> None:
    sim, _ = with_blocked_agent()
    task = submit(sim)
    sim.world.run(75 * SECOND)
    assert shown(sim, task)["state"] == "QUEUED"


def test_each_task_in_a_series_has_the_full_time_limit() -> None:
    sim, agents = lenders(beta=pool(max_duration_s=8))
    agents.takes = 3 * SECOND
    tasks = [ask(sim, "alpha", TaskSubmit(type="indexer")) for _ in range(3)]
    assert [ended(sim, task)["state"] for task in tasks] == ["DONE"] * 3
    assert [run.order.duration_s for run in agents.runs] == [8, 8, 8]
