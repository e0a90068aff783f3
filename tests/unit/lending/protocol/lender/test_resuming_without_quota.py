"""A used-up quota delays only the tasks that need the model."""

from __future__ import annotations

import pytest

from lending.protocol.commands.task_commands import TaskAnswer
from lending.protocol.effects.agent_io import Awaited, Mode, RunEnded, RunUsage, StepQuestion
from tests.support.borrower import ask, pool, show, sim_of, submit, wait
from tests.support.hosting import World, hosted
from tests.support.lenders import pass_days, tell
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker
from wire.time import SECOND

METERED = {"model_api": "openai", "tokens_per_day": 100}


class Refunds(Worker):
    """Tasks that wait for an approval at beta, whose quota the last of them has used up."""

    def __init__(self, count: int = 1, **pools) -> None:
        super().__init__(*sim_of({"beta": (pool(mode=Mode.LINES, **METERED),), **pools}), key="0")
        self.tasks = []
        for number in range(count):
            if number:
                self.submit(key=str(number))
            self.tasks.append(self.task)
            self.get("approve", question=StepQuestion("Approve?"))
            if number == count - 1:
                tell(self.sim, "beta", RunUsage(run=self.run.order.run, input_tokens=100, output_tokens=0))
            ended = RunEnded(run=self.run.order.run, error="waits", lost=True, suspended=Awaited(("approve",)))
            self.agents.of(self.sim["beta"])._end(self.run, ended)
            self.sim.world.run(SECOND)
        self.agents.takes = SECOND // 10

    def approve(self) -> None:
        for task in self.tasks:
            ask(self.sim, "alpha", TaskAnswer(task=task["id"], text="yes"))


def test_approved_tasks_finish_while_a_new_one_waits() -> None:
    refunds = Refunds(5)
    new = submit(refunds.sim, priority="critical")
    refunds.approve()
    refunds.sim.world.run(3 * SECOND)
    assert [show(refunds.sim, task)["state"] for task in refunds.tasks] == ["DONE"] * 5
    assert "daily quota" in show(refunds.sim, new)["reason"]
    assert len(refunds.agents.runs) == 10


@pytest.mark.long
def test_a_task_that_asks_the_model_again_waits_for_the_next_day_without_using_a_retry() -> None:
    refunds = Refunds()
    sim, agents = refunds.sim, refunds.agents
    agents.ends = lambda run: {"out_of_tokens": run is agents.runs[1]}
    refunds.approve()
    sim.world.run(10 * SECOND)
    sim.restart("alpha")
    sim.world.run(30 * SECOND)
    waiting = show(sim, refunds.task)
    assert (waiting["waiting_for"], "daily quota" in waiting["reason"], len(agents.runs)) == ("agent", True, 2)
    pass_days(sim, 1)
    sim.world.run(70 * SECOND)
    assert show(sim, refunds.task)["state"] == "DONE"


@pytest.mark.long
def test_a_resumed_task_that_loses_its_agent_resumes_again() -> None:
    refunds = Refunds()
    refunds.agents.ends = lambda run: (
        {"value": None, "error": "died", "lost": True} if run is refunds.agents.runs[1] else {}
    )
    refunds.approve()
    assert (wait(refunds.sim, refunds.task)["state"], len(refunds.agents.runs)) == ("DONE", 3)


@pytest.mark.long
def test_a_lender_with_quota_is_preferred() -> None:
    refunds = Refunds(gamma=(pool(mode=Mode.LINES, cost_milli=1, **METERED),))
    refunds.approve()
    assert wait(refunds.sim, refunds.task)["swarm"] == "gamma"


@pytest.mark.long
def test_an_owner_resumes_a_request_although_an_earlier_one_waits_for_the_quota() -> None:
    world = World(beta=(hosted(count=2, **METERED),))
    earlier, spender = world.start(takes_s=5)
    task, run = world.start(takes_s=2)
    world.ask(run, "How much?", to_caller=True)
    world.suspend(run, "How much?")
    world.agents.ends = lambda one: {"out_of_tokens": one is spender}
    world.spend(spender, 100)
    world.run(6)
    ask(world.sim, "alpha", TaskAnswer(task=task["id"], value=b"5"))
    world.run(6)
    assert (world.show(task)["state"], world.show(earlier)["state"]) == ("DONE", "QUEUED")
