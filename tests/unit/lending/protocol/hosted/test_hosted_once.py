"""A request to a hosted agent runs once, whatever happens to either node."""

import pytest

from frontends.text.task_states import is_resting
from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import Drain, TaskAnswer, TaskRemove, TaskStop, TaskWait
from lending.protocol.effects.agent_io import PoolsChanged, StepAsked, StepResult
from lending.protocol.hosted.messages import HostedRequest
from mesh.protocol.commands import Leave
from tests.support.backed import SPARE, backed, take_over
from tests.support.borrower import overhear, pool, submit, wait
from tests.support.hosting import World, hosted
from tests.support.lenders import ask, forge, tell
from tests.support.shared_fleet import shared_fleet
from wire import cbor
from wire.frame import unpack_message
from wire.time import SECOND
from wire.types import MessageType
from zenmesh.agent_contract import HAS_HANDLERS

TWO = {"beta": (hosted(),), "gamma": (hosted(),)}


def drop(world, *kinds):
    world.sim.world.tamper = lambda host, peer, sent: (
        None if unpack_message(sent.message)[0] in kinds else sent.message
    )


def retry(world, task, at="alpha"):
    return {"id": ask(world.sim, at, TaskRetry(tasks=(task["id"],)))["tasks"][0]["retried_as"]}


@pytest.mark.parametrize("lost", [MessageType.HOSTED_REQUEST, MessageType.HOSTED_REPORT])
@pytest.mark.parametrize("killed", ["alpha", "owner"])
def test_a_request_stays_with_its_owner_after_lost_messages_and_a_kill(lost, killed):
    world = World(**TWO)
    drop(world, lost)
    task = submit(world.sim)
    world.run(2)
    owner = world.show(task)["swarm"]
    world.sim.world.crash(host := world.sim[owner if killed == "owner" else killed])
    drop(world)
    world.run(120)
    world.sim.world.start(host)
    world.run(5)
    assert (wait(world.sim, task)["state"], [run.host for run in world.agents.runs]) == ("DONE", [owner])


def test_the_owner_finishes_while_the_caller_is_offline_and_keeps_its_record():
    world = World()
    task, run = world.start(takes_s=3)
    world.sim.world.crash(world.sim["alpha"])
    world.ask(run, "Approve?")
    world.suspend(run, "Approve?")
    ask(world.sim, "beta", TaskAnswer(task=world.tasks()[0]["id"], value=b"1"))
    world.run(2)
    assert world.tasks()[0]["state"] == "DONE"
    world.sim.world.start(world.sim["alpha"])
    assert wait(world.sim, task)["state"] == "DONE"
    ask(world.sim, "alpha", TaskRemove(all=True))
    world.run(5)
    assert [(one["state"], one["caller"]) for one in world.tasks()] == [("DONE", "alpha")]


def test_waiting_pauses_the_deadline_and_suspends_a_parent_without_traffic():
    world = World(alpha=(pool("parent"),), beta=(hosted(),))
    parent, parent_run = world.start(type="parent", subtask_depth=1)
    world.agents.takes = 2 * SECOND
    world.call(parent_run, b'{"type":"indexer","deadline_s":10}')
    world.ask(run := world.agents.runs[-1], "Approve?")
    world.suspend(run, "Approve?")
    sent = overhear(world.sim, MessageType.HOSTED_REQUEST)
    world.run(60)
    subtask = world.tasks("alpha")[-1]
    assert (subtask["reason"], subtask["question"], sent) == ("it is waiting at beta", None, [])
    assert is_resting(subtask)
    assert not is_resting({**subtask, "reason": "beta is unreachable, and no other swarm can take the request"})
    tasks = world.sim.node("alpha").services.find(Tasks)
    assert tasks.questions.under(parent["id"])
    ask(world.sim, "beta", TaskAnswer(task=world.tasks()[0]["id"], value=b"1"))
    assert wait(world.sim, subtask)["state"] == "DONE"


def test_a_refusal_frees_the_request_and_is_final():
    world = World(beta=(hosted(requests_per_day=1),), gamma=(hosted(cost_milli=5),))
    wait(world.sim, submit(world.sim))
    sent = overhear(world.sim, MessageType.HOSTED_REQUEST)
    done = wait(world.sim, submit(world.sim))
    assert (done["swarm"], len(done["attempts"])) == ("gamma", 1)
    tell(world.sim, "beta", PoolsChanged(pools=(hosted(),)))
    for restarts in (False, True):
        if restarts:
            world.sim.restart("beta")
            world.run(5)
        forge(world.sim, "alpha", "beta", MessageType.HOSTED_REQUEST, cbor.decode_as(sent[0], HostedRequest))
        world.run(1)
        assert len(world.tasks()) == 1


def test_a_drain_only_stops_new_requests():
    world = World(**TWO)
    task, run = world.start(takes_s=3, swarms=("beta",))
    world.ask(run, "Approve?")
    world.suspend(run, "Approve?")
    ask(world.sim, "beta", Drain())
    assert wait(world.sim, submit(world.sim))["swarm"] == "gamma"
    ask(world.sim, "beta", TaskAnswer(task=world.tasks()[0]["id"], value=b"1"))
    assert wait(world.sim, task)["state"] == "DONE"


def test_a_retry_goes_to_the_same_owner_and_returns_the_owners_own_retry():
    world = World(**TWO)
    world.agents.fails = lambda run: "down"
    failed = wait(world.sim, submit(world.sim, key="k", retries=1))
    owner = failed["swarm"]
    assert [one["state"] for one in world.tasks(owner)] == ["FAILED", "FAILED"]
    world.agents.fails = lambda run: ""
    retry(world, world.tasks(owner)[-1], owner)
    world.run(2)
    assert wait(world.sim, retry(world, failed))["state"] == "DONE"
    assert [(run.host, run.order.caller) for run in world.agents.runs] == [(owner, "alpha")] * 3


def test_the_caller_cannot_rerun_what_the_owner_has_cancelled_or_failed_permanently():
    world = World()
    task, _ = world.start(key="cancelled")
    ask(world.sim, "beta", TaskStop(task=world.tasks()[0]["id"]))
    world.agents.takes, world.agents.fails = 1000, lambda run: "declined"
    world.agents.ends = lambda run: {"is_permanent": True}
    for first, state in ((task, "CANCELLED"), (submit(world.sim, key="declined", retries=3), "FAILED")):
        assert wait(world.sim, retry(world, wait(world.sim, first)))["state"] == state
    assert len(world.agents.runs) == 2


@pytest.mark.parametrize("change", [{"input": b"2"}, {"user": "other"}])
@pytest.mark.parametrize(("effects", "code", "runs"), [(("pay",), "key_reused", 1), ((), "run_failed", 2)])
def test_a_failed_request_can_be_corrected_only_before_a_once_only_action(change, effects, code, runs):
    world = World()
    world.agents.fails, world.agents.effects = lambda run: "down", effects
    wait(world.sim, submit(world.sim, key="k", input=b"1"))
    again = wait(world.sim, submit(world.sim, **{"key": "k", "input": b"1", **change}))
    assert (again["error_code"], len(world.agents.runs)) == (code, runs)


def test_a_key_stays_with_the_kind_of_agent_that_has_acted_on_it():
    world = World(beta=(hosted(),), gamma=(pool(),))
    world.agents.fails, world.agents.effects = lambda run: "down", ("pay",)
    for first, second in (("beta", "gamma"), ("gamma", "beta")):
        wait(world.sim, submit(world.sim, key=first, swarms=(first,)))
        assert "use a new key" in wait(world.sim, submit(world.sim, key=first, swarms=(second,)))["error"]
    assert [run.host for run in world.agents.runs] == ["beta", "gamma"]


def test_an_owner_that_has_forgotten_a_request_or_has_left_reports_an_unknown_outcome():
    world = World()
    world.agents.fails = lambda run: "down"
    failed = wait(world.sim, submit(world.sim, key="k"))
    ask(world.sim, "beta", TaskRemove(all=True))
    assert wait(world.sim, retry(world, failed))["error_code"] == "unknown_outcome"
    task, _ = world.start()
    ask(world.sim, "beta", Leave())
    assert (wait(world.sim, task)["error_code"], len(world.agents.runs)) == ("unknown_outcome", 2)


@pytest.mark.parametrize(("takes_s", "state", "warnings"), [(100, "CANCELLED", []), (2, "DONE", ["cancel_too_late"])])
def test_the_cancellation_of_an_abandoned_request_reaches_an_owner_that_was_cut_off(takes_s, state, warnings):
    world = World()
    task, _ = world.start(takes_s=takes_s, key="k")
    world.cut()
    ask(world.sim, "alpha", TaskStop(task=task["id"], abandon=True))
    world.run(10)
    world.sim.restart("alpha")
    assert world.show(task)["warning_codes"] == ["cancel_unconfirmed"]
    world.sim.world.heal()
    world.run(20)
    assert (world.tasks()[0]["state"], world.show(task)["warning_codes"]) == (state, warnings)
    world.agents.takes = 1000
    assert wait(world.sim, retry(world, task))["state"] == "DONE"
    assert len(world.agents.runs) == (1 if state == "DONE" else 2)


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_new_task_with_the_key_does_not_withdraw_an_unconfirmed_cancellation(is_removed):
    world = World()
    task, _ = world.start(key="k", input=b"5000")
    drop(world, MessageType.HOSTED_REQUEST)
    ask(world.sim, "alpha", TaskStop(task=task["id"], abandon=True))
    if is_removed:
        ask(world.sim, "alpha", TaskRemove(all=True))
    corrected = submit(world.sim, key="k", input=b"50")
    world.run(1)
    drop(world)
    assert wait(world.sim, corrected)["error_code"] == "key_reused"
    assert [one["state"] for one in world.tasks()] == ["CANCELLED"]
    assert is_removed or world.show(task)["warning_codes"] == []


def test_a_request_that_passes_its_deadline_is_not_undone_and_can_be_retried():
    world = World()
    task, run = world.start(key="k", deadline_s=5)
    tell(world.sim, "beta", StepAsked(run=run.order.run, call=1 << 20, name=HAS_HANDLERS, result=StepResult(b"null")))
    assert wait(world.sim, task)["error_code"] == "deadline_passed"
    world.run(10)
    assert [(one["state"], one["error_code"]) for one in world.tasks()] == [("FAILED", "deadline_passed")]
    assert world.show(task)["warning_codes"] == []
    world.agents.takes = 1000
    assert wait(world.sim, retry(world, task))["state"] == "DONE"


def test_a_retry_that_the_owner_postpones_does_not_go_elsewhere():
    world = World(beta=(hosted(requests_per_day=1),), gamma=(hosted(cost_milli=5),))
    world.agents.fails = lambda run: "down"
    again = retry(world, wait(world.sim, submit(world.sim, key="k")))
    world.run(20)
    assert "requests for today" in world.show(again)["reason"]
    tell(world.sim, "beta", PoolsChanged(pools=(hosted(),)))
    assert wait(world.sim, again)["swarm"] == "beta"


@pytest.mark.parametrize("is_owner", [False, True], ids=["caller", "owner"])
def test_a_backup_continues_for_either_side(is_owner):
    caller, owner = ("beta", "alpha") if is_owner else ("alpha", "beta")
    sim, agents = backed(**dict.fromkeys((owner, SPARE) if is_owner else (owner,), (hosted(),)))
    agents.takes, agents.effects = 6 * SECOND, ("pay",)
    task = submit(sim, caller)
    sim.world.run(4 * SECOND)
    take_over(sim)
    assert ask(sim, caller if is_owner else SPARE, TaskWait(task=task["id"], wait_s=60))["state"] == "DONE"
    assert len({run.order.task for run in agents.runs}) == 1
    assert sum(granted for run in agents.runs for _, granted, _ in run.granted) == 1


@pytest.mark.parametrize("owner", ["leader", "one"])
def test_a_shared_task_runs_once_across_a_failover(owner):
    fleet = shared_fleet()
    owner = getattr(fleet, owner)
    for name in fleet.sim.hosts:
        fleet.sim.pools[name] = (hosted(),) if name == owner else ()
        fleet.configure(name, *fleet.sim.pools[name])
    fleet.agents.takes = 5 * SECOND
    task = fleet.start(key="k")
    fleet.kill_leader()
    fleet.sim.world.start(fleet.sim[fleet.leader])
    assert fleet.wait(task)["state"] == "DONE"
    assert len({run.order.task for run in fleet.agents.runs}) == 1
    assert fleet.agents.runs[0].order.caller == "@fleet"
