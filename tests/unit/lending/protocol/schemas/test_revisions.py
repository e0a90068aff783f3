"""A task keeps the revision of its first attempt, and never reaches code with a lower one."""

from __future__ import annotations

from functools import partial

import pytest

from chaos.workloads import workers
from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.borrower.api.stored_steps import ReadSteps
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.commands.task_commands import Drain, TaskSubmit
from lending.protocol.effects.agent_io import AgentReady, SchemaDeployed
from lending.protocol.lender.run_instructions import RunInstructions
from tests.support.lenders import ask, ended, lenders, pool, restart, shown, start_at, submit, tell
from wire.time import SECOND


class Rollout:
    """A federation in which alpha borrows from lenders whose agents declare revisions."""

    def __init__(self, **revisions):
        self.revisions = revisions
        self.sim, self.agents = lenders(**dict.fromkeys(revisions, pool()))

    def deploy(self, lender, revision):
        self.revisions[lender] = revision
        tell(self.sim, lender, AgentReady(agent="indexer-1", type="indexer", revision=revision))

    def fail_first_run(self):
        self.agents.fails = lambda run: "timed out" if len(self.agents.runs) == 1 else ""


@pytest.fixture
def rollout(monkeypatch):
    def start(**revisions):
        def report_ready(self, delay, agent):
            ready = AgentReady(agent=agent, type="indexer", revision=world.revisions[self._site.host])
            self._site.later(delay, partial(self._site.tell, ready))

        def build(self, *args, original=RunInstructions.build):
            order = original(self, *args)
            world.given.append(order.revision)
            return order

        world = Rollout(**revisions)
        world.given = []
        monkeypatch.setattr(workers.Workers, "_ready", report_ready)
        monkeypatch.setattr(RunInstructions, "build", build)
        for lender, revision in revisions.items():
            world.deploy(lender, revision)
        world.sim.world.run(SECOND)
        return world

    return start


@pytest.mark.matrix
@pytest.mark.parametrize("is_resubmitted", [False, True])
def test_a_rerun_keeps_the_revision_of_its_key(rollout, is_resubmitted):
    world = rollout(beta=2)
    sim = world.sim
    world.fail_first_run()
    failed = ended(sim, submit(sim, key="order", retries=0))
    world.deploy("beta", 3)
    restart(sim, "alpha")
    if is_resubmitted:
        again = submit(sim, key="order", rerun=True)
    else:
        again = {"id": ask(sim, "alpha", TaskRetry(tasks=(failed["id"],)))["tasks"][0]["retried_as"]}
    assert ended(sim, again)["state"] == ended(sim, submit(sim))["state"] == "DONE"
    assert world.given == [2, 2, 3]
    assert ask(sim, "alpha", ReadSteps(task=again["id"]))["revision"] == 2


@pytest.mark.long
def test_a_task_waits_out_a_rollback(rollout):
    world = rollout(beta=2, gamma=1)
    sim = world.sim
    world.fail_first_run()
    task = start_at(sim, "beta", retries=1)
    world.revisions["beta"] = 1
    sim.world.run(200 * SECOND)
    waiting = shown(sim, task)
    assert waiting["state"] == "QUEUED"
    assert "deploy revision 2" in waiting["reason"]
    world.deploy("gamma", 3)
    assert (ended(sim, task)["swarm"], world.given) == ("gamma", [2, 2])


@pytest.mark.long
@pytest.mark.parametrize(("revision", "lender"), [(1, "beta"), (3, "gamma")])
def test_a_drain_never_moves_a_task_to_a_lower_revision(rollout, revision, lender):
    world = rollout(beta=2, gamma=revision)
    task = start_at(world.sim, "beta")
    world.sim.world.run(2 * SECOND)
    ask(world.sim, "beta", Drain())
    assert (ended(world.sim, task)["swarm"], set(world.given)) == (lender, {2})


@pytest.mark.long
def test_a_new_task_that_crosses_a_rollback_starts_with_the_older_revision(rollout):
    world = rollout(beta=2)
    sim = world.sim
    task = ask(sim, "alpha", TaskSubmit(type="indexer", input=b"1"))
    sim.world.run_until(lambda: sim.node("alpha").services.find(TaskStore).active(task["id"]).attempt == 1)
    world.deploy("beta", 1)
    task = ended(sim, task)
    assert (task["state"], task["attempt"], world.given) == ("DONE", 2, [1])


@pytest.mark.long
def test_a_deploy_changes_the_offered_revision_while_the_agent_is_busy(rollout):
    world = rollout(beta=1)
    sim = world.sim
    start_at(sim, "beta")
    sim.world.run(SECOND)
    world.revisions["beta"] = 2
    tell(sim, "beta", SchemaDeployed(type="indexer", schema=b"", revision=2))
    ended(sim, submit(sim))
    assert world.given == [1, 2]
