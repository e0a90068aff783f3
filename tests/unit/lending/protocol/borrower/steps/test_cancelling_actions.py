"""A task that is cancelled during a once-only action ends in a state that matches the action's outcome."""

import pytest

from chaos.workloads.workers import Payment
from lending.protocol.commands.task_commands import TaskStop
from lending.protocol.effects.agent_io import EffectAsked, Mode
from tests.support.borrower import ask, pool, show, sim_of, submit, wait
from tests.support.hosting import World, hosted
from tests.support.lenders import tell
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker
from tests.unit.lending.protocol.borrower.steps.test_replay_support import end, start
from tests.unit.lending.protocol.borrower.steps.test_undone_calls import worker_of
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


@pytest.mark.matrix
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


@pytest.mark.long
@pytest.mark.parametrize("is_hosted", [False, True])
def test_the_error_says_that_the_outcome_is_unknown(is_hosted: bool) -> None:
    world, task = paying(is_hosted=is_hosted, pays_s=1000)
    world.run(305)
    row = wait(world.sim, task)
    assert (row["state"], row["error_code"], row["warning_codes"]) == (
        "CANCELLED",
        "unknown_outcome",
        ["unknown_outcome"],
    )


def test_a_superseded_turn_finishes_its_payment_before_the_next_one_starts() -> None:
    world = World(beta=(pool(mode=Mode.LINES),))
    world.agents.effects, world.agents.payment = ("pay",), Payment(20 * SECOND)
    task, run = world.start(takes_s=1, session="s")
    world.sim.world.run_until(lambda: run.pays)
    later = submit(world.sim, session="s", if_busy="cancel")
    world.run(10)
    assert len(world.agents.runs) == 1
    assert outcome(world, task) == ("DONE", ["cancel_too_late"], 1)
    assert outcome(world, later) == ("DONE", [], 2)


@pytest.mark.parametrize(("has_handlers", "ends_as"), [(False, ("DONE", None)), (True, ("CANCELLED", "pending"))])
def test_a_subtask_finishes_its_payment_after_its_parent_has_ended(has_handlers: bool, ends_as: tuple) -> None:
    caller = Worker(*sim_of({"beta": (pool(),), "gamma": (pool("other", mode=Mode.LINES),)}), subtask_depth=1)
    worker = worker_of(caller, subtask := caller.answer(caller.call("start")).subtask)
    tell(worker.sim, "gamma", EffectAsked(run=worker.run.order.run, key="pay"))
    worker.sim.world.run(SECOND)
    caller.cancel()
    worker.sim.world.run(20 * SECOND)
    assert show(worker.sim, {"id": subtask})["state"] == "RUNNING"
    worker.put("pay", b"7", once=True)
    if has_handlers:
        worker.put(HAS_HANDLERS, b"null")
    end(worker, value=b"7")
    row = show(worker.sim, {"id": subtask})
    assert (row["state"], row["cleanup_state"]) == ends_as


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
