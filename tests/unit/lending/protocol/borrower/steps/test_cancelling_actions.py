"""A task that is cancelled during a once-only action ends in a state that matches the action's outcome."""

import pytest

from chaos.workloads.workers import Payment
from lending.protocol.commands.task_commands import TaskStop
from lending.protocol.effects.agent_io import EffectAsked, Mode
from tests.support.borrower import ask, pool, show, submit, wait
from tests.support.hosting import World, hosted
from tests.support.lenders import tell
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker
from tests.unit.lending.protocol.borrower.steps.test_replay_support import end, start
from wire.time import SECOND
from zenmesh.agent_contract import HAS_HANDLERS


def paying(*, is_hosted: bool = False, pays_s: int = 8, effects: tuple[str, ...] = ("pay",)) -> tuple[World, dict]:
    """Return a task that has been cancelled during its first payment."""
    world = World(beta=(hosted() if is_hosted else pool(mode=Mode.LINES),))
    world.agents.effects, world.agents.payment = effects, Payment(pays_s * SECOND)
    task, run = world.start(takes_s=1, key="k")
    world.sim.world.run_until(lambda: run.pays)
    row = ask(world.sim, "alpha", TaskStop(task=task["id"]))
    assert (row["ended_ms"], row["warning_codes"]) == (None, ["cancel_unconfirmed"])
    return world, task


def outcome(world: World, task: dict) -> tuple[str, list[str], int]:
    return (row := wait(world.sim, task))["state"], row["warning_codes"], len(world.agents.charges)


@pytest.mark.parametrize("is_hosted", [False, True])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_task_that_pays_and_returns_is_done(is_hosted: bool, restarts: bool) -> None:
    world, task = paying(is_hosted=is_hosted)
    if restarts:
        world.sim.restart("alpha")
    assert outcome(world, task) == ("DONE", ["cancel_too_late"], 1)


@pytest.mark.parametrize("is_hosted", [False, True])
def test_no_further_action_is_granted(is_hosted: bool) -> None:
    world, task = paying(is_hosted=is_hosted, effects=("pay", "tip"))
    assert outcome(world, task) == ("CANCELLED", [], 1)


@pytest.mark.parametrize("why", ["abandoned", "lender lost", "action hangs"])
def test_the_wait_ends_with_a_warning(why: str) -> None:
    world, task = paying(pays_s=1000)
    if why == "abandoned":
        assert ask(world.sim, "alpha", TaskStop(task=task["id"], abandon=True))["ended_ms"]
    elif why == "lender lost":
        world.cut()
    else:
        world.sim.restart("alpha")
        world.run(301)
    assert (outcome(world, task), len(world.agents.runs)) == (("CANCELLED", ["unknown_outcome"], 0), 1)


def test_a_retry_of_an_abandoned_request_is_not_cancelled_with_it() -> None:
    world, task = paying(is_hosted=True, effects=("pay", "tip"))
    world.run(1)
    ask(world.sim, "alpha", TaskStop(task=task["id"], abandon=True))
    assert outcome(world, submit(world.sim, key="k")) == ("DONE", [], 2)


def just_paid() -> Worker:
    """Return a worker that is cancelled between its payment and its next line."""
    worker = start()
    tell(worker.sim, "beta", EffectAsked(run=worker.run.order.run, key="pay"))
    worker.sim.world.run(SECOND)
    worker.put("pay", b"7", once=True)
    worker.cancel()
    worker.put(HAS_HANDLERS, b"null")
    assert show(worker.sim, worker.task)["state"] == "RUNNING"
    return worker


@pytest.mark.parametrize("then", ["returns", "raises", "continues", "sleeps"])
def test_the_handlers_run_unless_the_function_returns(then: str) -> None:
    worker = just_paid()
    if then == "continues":
        worker.send("receipt", b"1")
    elif then != "sleeps":
        end(worker, **{"value": b"7"} if then == "returns" else {"error": "sold out"})
    worker.sim.world.run((6 if then == "sleeps" else 1) * SECOND)
    row = show(worker.sim, worker.task)
    assert (row["state"], bool(row["cleanup_state"])) == (
        ("DONE", False) if then == "returns" else ("CANCELLED", True)
    )
