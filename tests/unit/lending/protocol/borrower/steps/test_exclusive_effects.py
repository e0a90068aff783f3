"""A slow once-only action takes effect at most once, whatever happens to the attempt that started it."""

from __future__ import annotations

import pytest

from chaos.workloads.workers import Payment
from lending.protocol.commands.task_commands import MoveAgent, TaskStop
from lending.protocol.effects.agent_io import Mode
from lending.protocol.messages.task_messages import EffectRequest, TaskResult
from mesh.protocol.effects import Send
from tests.support.backed import SPARE, backed, take_over
from tests.support.borrower import ask, name_of, pool, says, show, sim_of, submit, wait
from tests.support.lenders import Row
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire.frame import code_of
from wire.time import SECOND
from wire.types import Channel, MessageType


def paying(takes_s: int, *, timeout_s: int = 0, polls: bool = True) -> tuple[SimFederation, SimulatedAgents, Row]:
    """Start a task whose payment is in progress at beta. gamma is more expensive, and gets the retry."""
    sim, agents = sim_of({"beta": (pool(mode=Mode.LINES),), "gamma": (pool(mode=Mode.LINES, cost_milli=1),)})
    agents.effects, agents.payment = ("pay",), Payment(takes_s * SECOND, timeout_s * 1000, polls)
    task = submit(sim, key="order-17")
    sim.world.run_until(lambda: bool(agents.runs) and agents.runs[0].pays)
    assert agents.runs[0].host == "beta"
    agents.payment = agents.payment._replace(takes=SECOND)
    return sim, agents, task


def isolate_beta(sim: SimFederation, agents: SimulatedAgents) -> None:
    """Cut beta off, and wait until the retry has started."""
    sim.world.partition([sim["beta"]], [sim["alpha"], sim["gamma"]])
    sim.world.run_until(lambda: len(agents.runs) == 2)


def charged_at(agents: SimulatedAgents) -> list[str]:
    return [charge.host for charge in agents.charges]


@pytest.mark.matrix
@pytest.mark.parametrize("restart", [False, True], ids=["", "borrower restarts"])
def test_retry_finishes_when_it_sees_the_payment_of_an_isolated_lender(restart: bool) -> None:
    sim, agents, task = paying(50)
    isolate_beta(sim, agents)
    if restart:
        sim.restart("alpha")
    assert (wait(sim, task)["state"], charged_at(agents)) == ("DONE", ["beta"])


@pytest.mark.long
def test_agent_that_does_not_poll_gets_no_answer_until_the_first_lender_is_back() -> None:
    sim, agents, task = paying(40, polls=False)
    isolate_beta(sim, agents)
    sim.world.run_until(lambda: bool(agents.charges))
    assert agents.runs[1].granted == []
    sim.world.heal()
    assert (wait(sim, task)["state"], charged_at(agents)) == ("DONE", ["beta"])


def test_retry_acts_only_after_a_reconnected_lender_has_stopped_its_agent() -> None:
    sim, agents, task = paying(1000)
    isolate_beta(sim, agents)
    sim.world.heal()
    sim.world.run_until(lambda: agents.runs[1].pays)
    assert agents.runs[0].ended is not None
    assert (wait(sim, task)["state"], charged_at(agents)) == ("DONE", ["gamma"])


@pytest.mark.matrix
@pytest.mark.parametrize("polls", [True, False])
def test_restarted_lender_frees_the_grant(polls: bool) -> None:
    sim, agents, task = paying(1000, polls=polls)
    isolate_beta(sim, agents)
    sim.restart("beta")
    sim.world.heal()
    sim.world.run_until(lambda: sim.node("alpha").context.links.established == 2)
    assert (wait(sim, task)["state"], charged_at(agents)) == ("DONE", ["gamma"])


@pytest.mark.long
def test_timeout_lets_the_retry_act_while_the_first_lender_is_isolated() -> None:
    sim, agents, task = paying(1000, timeout_s=40)
    isolate_beta(sim, agents)
    sim.world.run_until(lambda: agents.runs[1].pays)
    assert agents.runs[0].ended - agents.runs[0].began < 41 * SECOND
    assert (wait(sim, task)["state"], charged_at(agents)) == ("DONE", ["gamma"])


def test_delayed_grant_with_a_timeout_is_not_used() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.takes, agents.effects, agents.payment = SECOND, ("pay",), Payment(SECOND, 2000)
    task = submit(sim)
    sim.world.run_until(lambda: bool(agents.runs))
    held: list[bytes] = []

    def hold_answers(host: object, peer: object, effect: Send) -> bytes | None:
        if code_of(effect.message) != MessageType.EFFECT_ANSWER:
            return effect.message
        held.append(effect.message)
        return None

    sim.world.tamper = hold_answers
    sim.world.run_until(lambda: len(held) == 4)  # the request is repeated every 2 s
    for message, granted in ((held[0], []), (held[3], [("pay", True, "")])):
        sim.world.hear(sim["beta"], sim["alpha"], Channel.MESH, message)
        sim.world.run(SECOND // 10)
        assert agents.runs[0].granted == granted
    assert wait(sim, task)["state"] == "DONE"


@pytest.mark.long
@pytest.mark.parametrize("timeout_s", [0, 100])
def test_action_continues_while_the_borrower_is_offline(timeout_s: int) -> None:
    sim, agents, task = paying(90, timeout_s=timeout_s)
    sim.restart("alpha", after=110 * SECOND)
    assert (wait(sim, task)["state"], charged_at(agents), len(agents.runs)) == ("DONE", ["beta"], 1)


@pytest.mark.long
@pytest.mark.parametrize(("polls", "code"), [(True, "run_failed"), (False, "unknown_outcome")])
def test_task_fails_if_the_first_lender_never_returns(polls: bool, code: str) -> None:
    sim, agents, task = paying(1000, polls=polls)
    sim.world.crash(sim["beta"])
    sim.world.run(290 * SECOND)
    assert show(sim, task)["state"] == "RUNNING"
    assert (wait(sim, task)["error_code"], charged_at(agents)) == (code, [])


def test_cancelled_task_keeps_its_grant_until_its_agent_has_stopped() -> None:
    sim, agents, task = paying(4)
    ask(sim, "alpha", TaskStop(task=task["id"], abandon=True))
    again = submit(sim, key="order-17")
    assert (wait(sim, again)["state"], charged_at(agents)) == ("DONE", ["beta"])
    assert agents.runs[1].granted[0] == ("pay", False, "running")
    assert agents.runs[0].order.idempotency_key == agents.runs[1].order.idempotency_key


def test_grant_follows_a_run_that_moves() -> None:
    sim, agents, task = paying(1000)
    ask(sim, "beta", MoveAgent(agent="indexer-1", swarm="gamma"))
    sim.world.run_until(lambda: len(agents.runs) == 2)
    sim.world.crash(sim["beta"])
    assert (wait(sim, task)["state"], charged_at(agents)) == ("DONE", ["gamma"])


@pytest.mark.long
def test_another_lender_cannot_free_the_grant() -> None:
    sim, agents, task = paying(50)
    isolate_beta(sim, agents)
    first, second = map(name_of, agents.runs)
    sim.world.run_until(lambda: bool(agents.runs[1].granted))
    says(sim, "gamma", MessageType.TASK_RESULT, TaskResult(first, None, "gone", lost=True))
    for run in (first, second):
        says(sim, "gamma", MessageType.EFFECT, EffectRequest(run, "pay", 1, released=True))
    assert (wait(sim, task)["state"], charged_at(agents)) == ("DONE", ["beta"])


@pytest.mark.long
def test_backup_queen_knows_the_holder() -> None:
    sim, agents = backed()
    agents.effects, agents.payment = ("pay",), Payment(100 * SECOND)
    task = submit(sim)
    sim.world.run_until(lambda: bool(agents.runs) and agents.runs[0].pays)
    agents.payment = Payment(SECOND)
    take_over(sim)
    ask(sim, SPARE, TaskStop(task=task["id"], abandon=True))
    again = submit(sim, SPARE, key=task["key"], wait_s=60)
    assert (again["state"], len(agents.charges)) == ("DONE", 1)
    assert agents.runs[0].ended is not None
    assert ("pay", True, "") not in agents.runs[1].granted
    assert agents.runs[0].order.idempotency_key == agents.runs[1].order.idempotency_key
