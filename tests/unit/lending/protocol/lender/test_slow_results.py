"""A once-only result that is still being sent when its run moves or ends is not lost."""

import pytest

from lending.protocol.commands.task_commands import Drain, TaskStop
from lending.protocol.effects.agent_io import EffectAsked, PoolsChanged, RunEnded, StepAsked, StepResult
from lending.protocol.messages.task_messages import EffectAnswer
from lending.protocol.migration.draining import GetDrain
from mesh.protocol.events import Notice
from tests.support.backed import backed, take_over
from tests.support.borrower import refused
from tests.support.lenders import ask, pool, shown, submit, tell, unbundled
from tests.unit.lending.protocol.lender.test_backlogs import batch, finished, inputs, quick, until_runs
from wire import cbor
from wire.time import SECOND
from wire.types import MessageType

pytestmark = pytest.mark.long


class SlowResult:
    """A task at beta, while the result of its step `pay` is delayed. Gamma could also run it."""

    def __init__(self, timeout_ms=0, **fields):
        sim, self.agents = backed(beta=(pool(),), gamma=(pool(cost_milli=1),))
        self.sim, self.delayed, self.answers = sim, {MessageType.STEP}, []
        self.agents.takes = 1000 * SECOND
        self.task = submit(sim, key="order-1", **fields)
        self.run = self.agents.runs[0].order.run
        tell(sim, "beta", EffectAsked(run=self.run, key="pay", timeout_ms=timeout_ms))
        sim.world.run(SECOND)
        sim.world.tamper = self._tamper
        tell(sim, "beta", StepAsked(run=self.run, call=1, name="pay", once=True, result=StepResult(b"1")))

    def _tamper(self, host, peer, effect):
        messages = unbundled(effect.message)
        for kind, body in messages:
            if kind == MessageType.EFFECT_ANSWER:
                self.answers.append(cbor.decode_as(body, EffectAnswer).before)
        return None if self.delayed & dict(messages).keys() else effect.message

    def hosts(self):
        return [one.host for one in self.agents.runs]

    def move(self):
        ask(self.sim, "beta", Drain())
        self.sim.world.run(5 * SECOND)
        assert self.hosts() == ["beta", "gamma"]
        return self

    def deliver(self):
        self.delayed.clear()
        self.sim.world.run(6 * SECOND)

    def poll(self, polls=True):
        run = self.agents.runs[-1]
        tell(self.sim, run.host, EffectAsked(run=run.order.run, key="pay", polls=polls))
        self.sim.world.run(SECOND)

    def unstored(self):
        return ask(self.sim, "beta", GetDrain())["unstored"]


@pytest.mark.parametrize("has_takeover", [False, True])
def test_moved_task_waits_for_the_result_instead_of_an_unknown_outcome(has_takeover):
    task = SlowResult().move()
    if has_takeover:
        take_over(task.sim)
        task.sim.world.run(5 * SECOND)
    for _ in range(3):
        task.poll()
    task.deliver()
    task.poll()
    assert task.answers == ["running", "running", "running", "done"]


def test_timeout_of_an_action_does_not_limit_the_delivery_of_its_result():
    task = SlowResult(timeout_ms=5000).move()
    for _ in range(40):
        task.poll()
    task.deliver()
    task.poll()
    assert task.answers == [*["running"] * 40, "done"]


@pytest.mark.parametrize("timeout_ms", [0, 5000])
def test_result_is_stored_after_the_next_attempt_has_stopped_waiting(timeout_ms):
    task = SlowResult(timeout_ms).move()
    for _ in range(62):
        task.poll()
        task.sim.world.run(4 * SECOND)
    task.deliver()
    task.poll()
    assert list(dict.fromkeys(task.answers)) == ["running", "unconfirmed", "done"]


@pytest.mark.parametrize("polls", [False, True])
def test_task_that_moves_back_waits_for_its_own_result(polls):
    task = SlowResult().move()
    ask(task.sim, "beta", Drain(undo=True))
    task.sim.world.run(5 * SECOND)
    ask(task.sim, "gamma", Drain())
    task.sim.world.run(5 * SECOND)
    assert task.hosts() == ["beta", "gamma", "beta"]
    task.poll(polls)
    task.deliver()
    assert task.answers == ["done"]


def test_failed_attempt_is_retried_after_its_result_is_stored():
    task = SlowResult(retries=1)
    tell(task.sim, "beta", RunEnded(run=task.run, error="another step raised"))
    task.sim.world.run(60 * SECOND)
    assert task.hosts() == ["beta"]
    task.deliver()
    task.poll()
    assert (len(task.hosts()), task.answers) == (2, ["done"])


def test_failed_task_does_not_run_again_if_its_lease_ends_before_the_result_is_stored():
    task = SlowResult(retries=0)
    tell(task.sim, "beta", RunEnded(run=task.run, error="card declined"))
    tell(task.sim, "beta", PoolsChanged(pools=()))
    task.sim.world.run(60 * SECOND)
    task.deliver()
    assert (task.hosts(), shown(task.sim, task.task)["error"]) == (["beta"], "card declined")


def test_finished_task_of_a_batch_does_not_run_again_when_the_next_one_moves():
    sim, agents = quick([61], beta=pool(), gamma=pool(count=2))
    ask(sim, "gamma", Drain())
    batch(sim, 70)
    until_runs(sim, agents, 61)
    sim.world.tamper = lambda _, __, sent: None if MessageType.STEP in dict(unbundled(sent.message)) else sent.message
    result = StepAsked(run=agents.runs[60].order.run, call=1, name="pay", once=True, result=StepResult(b"1"))
    sim.world.deliver(sim["beta"], Notice(body=result))
    sim.world.run(SECOND // 50)
    ask(sim, "gamma", Drain(undo=True))
    sim.world.run(SECOND)
    ask(sim, "beta", Drain())
    sim.world.run(40 * SECOND)
    sim.world.tamper = lambda _, __, sent: sent.message
    assert {task.attempt for task in finished(sim)} == {1}
    assert inputs(agents).count(60) == 1


def test_task_that_is_abandoned_and_submitted_again_waits_for_the_result():
    task = SlowResult()
    task.delayed |= {MessageType.TASK_CANCEL, MessageType.LEASE_RELEASE}
    ask(task.sim, "alpha", TaskStop(task=task.task["id"], abandon=True))
    task.sim.world.run(2 * SECOND)
    assert shown(task.sim, task.task)["state"] == "CANCELLED"
    submit(task.sim, key="order-1", swarm="gamma")
    assert task.hosts() == ["beta", "gamma"]
    task.poll()
    tell(task.sim, "beta", RunEnded(run=task.run, error="cancelled"))
    for _ in range(30):
        task.poll()
    task.deliver()
    task.poll()
    assert task.answers == [*["running"] * 31, "done"]


def test_drain_counts_an_abandoned_run_until_its_action_has_ended():
    task = SlowResult()
    task.deliver()
    tell(task.sim, "beta", EffectAsked(run=task.run, key="ship"))
    task.sim.world.instruct = lambda host, order: None  # the agent is slow to stop
    ask(task.sim, "alpha", TaskStop(task=task.task["id"], abandon=True))
    task.sim.world.run(2 * SECOND)
    assert ask(task.sim, "beta", Drain())["working"] == 1
    tell(task.sim, "beta", RunEnded(run=task.run, error="cancelled"))
    assert ask(task.sim, "beta", GetDrain())["working"] == 0


def test_drain_counts_the_result_until_it_is_stored():
    task = SlowResult().move()
    assert task.unstored() == 1
    task.deliver()
    assert task.unstored() == 0


@pytest.mark.parametrize("is_online", [True, False])
def test_drain_fails_if_the_result_is_not_stored_within_five_minutes(is_online):
    task = SlowResult().move()
    if not is_online:
        task.sim.world.crash(task.sim["alpha"])
    task.sim.world.run(280 * SECOND)
    assert task.unstored() == 1
    task.sim.world.run(30 * SECOND)
    assert "1 once-only result(s) have not been stored by alpha" in refused(task.sim, "beta", GetDrain()).message
    assert ask(task.sim, "beta", Drain())["unstored"] == 1
