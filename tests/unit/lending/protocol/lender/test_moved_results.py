"""A once-only result that is still being sent when its task moves is not lost."""

import pytest

from lending.protocol.commands.task_commands import Drain
from lending.protocol.effects.agent_io import EffectAsked, StepAsked, StepResult
from lending.protocol.messages.task_messages import EffectAnswer
from lending.protocol.migration.draining import GetDrain
from tests.support.backed import backed, take_over
from tests.support.lenders import ask, pool, submit, tell
from wire import cbor
from wire.frame import unpack_message
from wire.time import SECOND
from wire.types import MessageType


class SlowResult:
    """A task that beta has drained to gamma, while the result of its step `pay` is delayed."""

    def __init__(self):
        sim, self.agents = backed(beta=(pool(),), gamma=(pool(cost_milli=1),))
        self.sim, self.is_delayed, self.answers = sim, True, []
        self.agents.takes = 1000 * SECOND
        submit(sim)
        run = self.agents.runs[0].order.run
        tell(sim, "beta", EffectAsked(run=run, key="pay"))
        sim.world.run(SECOND)
        sim.world.tamper = self._tamper
        tell(sim, "beta", StepAsked(run=run, call=1, name="pay", once=True, result=StepResult(b"1")))
        ask(sim, "beta", Drain())
        sim.world.run(5 * SECOND)
        assert [one.host for one in self.agents.runs] == ["beta", "gamma"]

    def _tamper(self, host, peer, effect):
        kind, body = unpack_message(effect.message)
        if kind == MessageType.EFFECT_ANSWER:
            self.answers.append(cbor.decode_as(body, EffectAnswer).before)
        return None if kind == MessageType.STEP and self.is_delayed else effect.message

    def deliver(self):
        self.is_delayed = False
        self.sim.world.run(6 * SECOND)

    def poll(self):
        tell(self.sim, "gamma", EffectAsked(run=self.agents.runs[-1].order.run, key="pay", polls=True))
        self.sim.world.run(SECOND)

    def is_drained(self):
        status = ask(self.sim, "beta", GetDrain())
        return not (status["working"] or status["moving"])


@pytest.mark.long
@pytest.mark.parametrize("has_takeover", [False, True])
def test_moved_task_waits_for_the_result_instead_of_an_unknown_outcome(has_takeover):
    task = SlowResult()
    if has_takeover:
        take_over(task.sim)
        task.sim.world.run(5 * SECOND)
    for _ in range(3):
        task.poll()
    task.deliver()
    task.poll()
    assert task.answers == ["running", "running", "running", "done"]


@pytest.mark.long
def test_drain_waits_for_the_result():
    task = SlowResult()
    assert not task.is_drained()
    task.deliver()
    assert task.is_drained()


@pytest.mark.long
def test_borrower_that_never_answers_delays_a_drain_by_five_minutes():
    task = SlowResult()
    task.sim.world.run(280 * SECOND)
    assert not task.is_drained()
    task.sim.world.run(30 * SECOND)
    assert task.is_drained()
