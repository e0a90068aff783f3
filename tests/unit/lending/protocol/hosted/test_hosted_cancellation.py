"""A cancelled request to a hosted agent ends with the outcome that it has at its owner."""

import pytest

from lending.protocol.commands.plan_commands import CancelPlan, PlanStep, RunPlan, ShowPlan
from lending.protocol.commands.task_commands import (
    CancelBatch,
    TaskItem,
    TaskList,
    TaskOptions,
    TaskRemove,
    TaskStop,
    TaskSubmitMany,
    TaskWait,
)
from lending.protocol.effects.agent_io import Mode, RunEnded, StepAsked, StepResult, SubtaskRequest
from tests.support.backed import SPARE, backed, take_over
from tests.support.borrower import pool, refused, submit, wait
from tests.support.claimed_releases import claim_releases
from tests.support.hosting import World, hosted
from tests.support.lenders import ask, tell
from tests.unit.lending.protocol.hosted.test_hosted_once import drop
from wire.time import SECOND
from wire.types import MessageType
from zenmesh.agent_contract import HAS_HANDLERS


def cancel(world: World, task, **fields) -> dict:
    return ask(world.sim, "alpha", TaskStop(task=task["id"], **fields))


def outcome(world: World, task) -> tuple[str, list[str]]:
    return (row := world.show(task))["state"], row["warning_codes"]


def fail_with_handlers(world: World, run) -> None:
    tell(world.sim, "beta", StepAsked(run=run.order.run, call=1 << 20, name=HAS_HANDLERS, result=StepResult(b"null")))
    world.run(0.2)
    world.agents.of(world.sim["beta"])._end(run, RunEnded(run=run.order.run, error="the service is down"))
    world.run(0.3)


def cleanups(world: World) -> int:
    return sum(run.order.cleanup for run in world.agents.runs)


@pytest.mark.parametrize(("takes_s", "state", "warnings"), [(100, "CANCELLED", []), (2, "DONE", ["cancel_too_late"])])
def test_a_cancelled_request_stays_open_until_its_owner_confirms(takes_s, state, warnings):
    world = World()
    task, run = world.start(takes_s=takes_s, key="k", deadline_s=40 if state == "CANCELLED" else 5)
    world.ask(run, "Account?", to_caller=True)
    world.cut()
    assert cancel(world, task)["question"] is None
    world.run(10)
    world.sim.restart("alpha")
    world.run(5)
    assert (cancel(world, task)["ended_ms"], submit(world.sim, key="k")["id"]) == (None, task["id"])
    assert outcome(world, task)[1] == ["cancel_unconfirmed"]
    world.sim.world.heal()
    world.run(20)
    assert (world.tasks()[0]["state"], *outcome(world, task)) == (state, state, warnings)


def test_a_request_that_is_cancelled_before_it_arrives_never_runs():
    world = World()
    drop(world, MessageType.HOSTED_REQUEST)
    task = submit(world.sim)
    world.run(1)
    assert cancel(world, task)["ended_ms"] is None
    drop(world)
    world.run(10)
    assert (outcome(world, task), world.tasks()) == (("CANCELLED", []), [])


def test_a_request_can_be_abandoned_after_its_cancellation():
    world = World()
    task, _ = world.start()
    world.cut()
    cancel(world, task)
    cancel(world, task, abandon=True)
    world.sim.restart("alpha")
    assert outcome(world, task) == ("CANCELLED", ["cancel_unconfirmed"])
    world.sim.world.heal()
    world.run(20)
    assert (world.tasks()[0]["state"], outcome(world, task)) == ("CANCELLED", ("CANCELLED", []))


def test_a_cancelled_batch_waits_for_the_owner_too():
    world = World()
    world.agents.takes = 100 * SECOND
    (task,) = ask(world.sim, "alpha", TaskSubmitMany(type="indexer", items=(TaskItem(),), batch="b"))["tasks"]
    world.run(1)
    ask(world.sim, "alpha", CancelBatch(batch="b"))
    assert wait(world.sim, task)["error_code"] == "batch_cancelled"
    assert world.tasks()[0]["state"] == "CANCELLED"


OUTCOMES = pytest.mark.parametrize(("takes_s", "state"), [(100, "CANCELLED"), (2, "DONE")])


def settle(world: World, task) -> dict:
    """Check that a request stays open while its owner is cut off, and return its row once the owner is back."""
    world.run(5)
    assert (world.show(task)["ended_ms"], outcome(world, task)[1]) == (None, ["cancel_unconfirmed"])
    world.sim.restart("alpha")
    world.sim.world.heal()
    world.run(20)
    return world.show(task)


@pytest.mark.matrix
@OUTCOMES
@pytest.mark.parametrize("code", ["parent_ended", "call_cancelled"])
def test_a_subtask_that_its_parent_no_longer_needs_has_its_owners_outcome(code, takes_s, state):
    world = World(beta=(hosted("pay"),), gamma=(pool(mode=Mode.LINES),))
    parent, run = world.start(subtask_depth=1)
    world.agents.takes = takes_s * SECOND
    world.call(run, b'{"type":"pay"}')
    (call,) = ask(world.sim, "alpha", TaskList(parent=parent["id"]))["tasks"]
    world.cut()
    if code == "parent_ended":
        assert cancel(world, parent)["state"] == "CANCELLED"
        assert call["id"][:8] in refused(world.sim, "alpha", TaskRemove(tasks=(parent["id"],))).message
    else:
        stop = SubtaskRequest("cancel", "")
        tell(world.sim, "gamma", StepAsked(run=run.order.run, call=1 << 20, name="call", subtask=stop))
    row = settle(world, call)
    assert (row["state"], row["error_code"]) == (state, code if state == "CANCELLED" else None)


@OUTCOMES
def test_a_superseded_turn_has_its_owners_outcome(takes_s, state):
    world = World()
    first, _ = world.start(takes_s=takes_s, key="first", session="chat")
    world.cut()
    world.agents.takes = SECOND
    second = submit(world.sim, key="second", session="chat", if_busy="cancel")
    assert (settle(world, first)["state"], world.show(second)["state"]) == (state, "DONE")
    assert submit(world.sim, key="first", session="chat", if_busy="cancel")["id"] == first["id"]


@OUTCOMES
def test_a_step_of_a_cancelled_plan_has_its_owners_outcome(takes_s, state):
    world = World()
    world.agents.takes = takes_s * SECOND
    steps = (PlanStep(name="pay", text="7", options=TaskOptions(type="indexer")),)
    (step,) = ask(world.sim, "alpha", RunPlan(name="p", steps=steps))["steps"]
    world.run(1)
    world.cut()
    assert ask(world.sim, "alpha", CancelPlan(name="p"))["state"] == "RUNNING"
    assert settle(world, {"id": step["task"]})["state"] == state
    assert ask(world.sim, "alpha", ShowPlan(name="p"))["state"] == state


@pytest.mark.long
def test_a_backup_continues_a_cancellation():
    sim, agents = backed(beta=(hosted(),))
    agents.takes = 1000 * SECOND
    task = submit(sim)
    sim.world.run(2 * SECOND)
    sim.world.partition([sim["beta"]], [host for name, host in sim.hosts.items() if name != "beta"])
    ask(sim, "alpha", TaskStop(task=task["id"]))
    sim.world.crash(sim["alpha"])
    sim.world.heal()
    take_over(sim)
    assert ask(sim, SPARE, TaskWait(task=task["id"], wait_s=60))["state"] == "CANCELLED"


@pytest.mark.parametrize(
    ("fields", "abandon", "state"),
    [
        pytest.param({}, False, "FAILED", id="failed"),
        pytest.param({"retries": 1}, False, "CANCELLED", id="before a retry"),
        pytest.param({"retries": 1}, True, "CANCELLED", id="abandoned before a retry"),
        pytest.param({"retries": 1, "deadline_s": 1}, False, "FAILED", id="overdue before a retry"),
    ],
)
def test_the_owner_runs_the_handlers_of_a_failed_request(fields, abandon, state):
    world = World()
    task, run = world.start(**fields)
    fail_with_handlers(world, run)
    if state == "FAILED":
        wait(world.sim, task)
    assert cleanups(world) == 0
    cancel(world, task, abandon=abandon)
    world.run(10)
    assert (outcome(world, task), cleanups(world), len(world.agents.runs)) == ((state, ["cleanup_started"]), 1, 2)


def test_a_correction_does_not_replace_a_failed_request_that_has_handlers():
    world = World()
    task, run = world.start(key="k")
    fail_with_handlers(world, run)
    wait(world.sim, task)
    correction = wait(world.sim, submit(world.sim, key="k", input=b"700"))
    assert (correction["error_code"], len(world.agents.runs)) == ("key_reused", 1)


def test_an_owner_of_the_previous_release_is_reported_not_to_run_them(monkeypatch):
    claim_releases(monkeypatch).update(beta="zenmesh/0.11.0")
    world = World()
    world.agents.fails = lambda run: "down"
    cancel(world, task := wait(world.sim, submit(world.sim)))
    world.run(1)
    assert outcome(world, task) == ("FAILED", ["cancel_too_late"])


def test_a_refused_correction_does_not_hide_the_handlers_of_a_failed_request():
    world = World()
    world.agents.effects = ("reserve",)
    task, run = world.start(key="k", input=b"7")
    fail_with_handlers(world, run)
    wait(world.sim, task)
    for _ in range(2):
        task = wait(world.sim, submit(world.sim, key="k", input=b"700"))
        assert task["error_code"] == "key_reused"
    cancel(world, task)
    world.run(10)
    assert (outcome(world, task), cleanups(world)) == (("FAILED", ["cleanup_started"]), 1)


def test_cancelling_a_refused_request_spares_another_with_its_key():
    world = World()
    task, run = world.start(key="k", input=b"7")
    fail_with_handlers(world, run)
    wait(world.sim, task)
    ask(world.sim, "alpha", TaskRemove(all=True))
    task = wait(world.sim, submit(world.sim, key="k", input=b"700"))
    assert task["error_code"] == "key_reused"
    assert "already ended" in refused(world.sim, "alpha", TaskStop(task=task["id"])).message
    assert cleanups(world) == 0
