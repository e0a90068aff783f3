"""A request to a hosted agent ends, also where its owner has a backup or a message is delayed."""

import pytest
from msgspec.structs import replace

from lending.protocol.commands.task_commands import Drain, TaskStop, TaskWait
from lending.protocol.hosted.messages import HostedRequest
from tests.support.backed import SPARE, await_queen, backed, copy_of, swap_roles
from tests.support.borrower import overhear, submit, wait
from tests.support.hosting import World, hosted
from tests.support.lenders import ask, forge
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import drop
from wire import cbor
from wire.frame import code_of
from wire.time import SECOND
from wire.types import MessageType


def test_a_busy_owner_does_not_send_a_request_to_its_backups_pool():
    sim, agents = backed(**dict.fromkeys(("alpha", SPARE), (hosted(),)))
    swap_roles(sim)
    agents.takes = SECOND
    tasks = [submit(sim, "beta") for _ in range(3)]
    assert [ask(sim, "beta", TaskWait(task=task["id"], wait_s=60))["state"] for task in tasks] == ["DONE"] * 3
    assert [run.host for run in agents.runs] == [SPARE] * 3


def deliver_late(world, body):
    forge(world.sim, "alpha", "beta", MessageType.HOSTED_REQUEST, cbor.decode_as(body, HostedRequest))
    world.run(1)


def test_a_delayed_copy_of_a_request_does_not_count_as_another_retry():
    world = World()
    wait(world.sim, submit(world.sim))  # the caller now has the owner's token
    world.agents.fails, sent = lambda run: "down", overhear(world.sim, MessageType.HOSTED_REQUEST)
    assert wait(world.sim, submit(world.sim, key="k", retries=1))["state"] == "FAILED"
    deliver_late(world, sent[0])
    assert [one["state"] for one in world.tasks()] == ["DONE", "FAILED", "FAILED"]


@pytest.mark.parametrize("is_cancel_lost", [False, True], ids=["new task", "same task"])
def test_a_delayed_copy_of_a_request_does_not_end_the_reports_on_its_retry(is_cancel_lost):
    world = World()
    sent = overhear(world.sim, MessageType.HOSTED_REQUEST)
    task, _ = world.start(key="k", takes_s=50)
    if is_cancel_lost:
        world.sim.world.tamper = lambda host, peer, one: (
            None if code_of(one.message) == MessageType.HOSTED_REQUEST else one.message
        )
    ask(world.sim, "alpha", TaskStop(task=task["id"], abandon=True))
    world.run(1)
    again = submit(world.sim, key="k")
    world.run(1)
    overhear(world.sim, MessageType.HOSTED_REQUEST)  # nothing is lost from here on
    world.run(15)
    deliver_late(world, sent[0])
    assert wait(world.sim, again)["state"] == "DONE"
    assert len(world.tasks()) == (1 if is_cancel_lost else 2)


def test_a_retry_that_replaces_a_lost_cancellation_does_not_count_the_cost_again():
    world = World()
    task, run = world.start(key="k", takes_s=20)
    world.spend(run, 100)
    drop(world.sim, MessageType.HOSTED_REQUEST)
    ask(world.sim, "alpha", TaskStop(task=task["id"], abandon=True))
    again = submit(world.sim, key="k")
    world.run(1)
    drop(world.sim, None)
    world.spend(run, 150)
    assert wait(world.sim, again)["state"] == "DONE"
    assert sum(one["usage"]["input_tokens"] for one in world.tasks("alpha") if one["usage"]) == 150


def test_a_retry_ends_although_its_caller_has_lost_the_record_of_cancelling_it():
    world = World()
    world.agents.fails = lambda run: "down"
    wait(world.sim, submit(world.sim, key="k"))
    sent = overhear(world.sim, MessageType.HOSTED_REQUEST)
    ask(world.sim, "beta", Drain())
    again = submit(world.sim, key="k")
    world.run(1)
    cancel = replace(cbor.decode_as(sent[0], HostedRequest), work=None, cancel=True)
    drop(world.sim, MessageType.HOSTED_REPORT)
    for request in cancel, replace(cancel, number=0, seen=1 << 40):  # what its previous queen has sent
        forge(world.sim, "alpha", "beta", MessageType.HOSTED_REQUEST, request)
    drop(world.sim, None)
    ask(world.sim, "beta", Drain(undo=True))
    assert (wait(world.sim, again)["state"], len(world.agents.runs)) == ("FAILED", 1)


def with_offline_backup():
    """Return a world in which alpha hosts an agent that pays, and beta has its token."""
    sim, agents = backed(**dict.fromkeys(("alpha", SPARE), (hosted(subtask_depth=1),)))
    submit(sim, "beta", wait_s=30)
    agents.effects, agents.takes = ("pay",), SECOND
    sim.world.crash(sim[SPARE])
    sim.world.run(10 * SECOND)
    return sim, agents


def grants(agents):
    return sum(is_granted for run in agents.runs for _, is_granted, _ in run.granted)


def await_state(sim, task):
    return ask(sim, "beta", TaskWait(task=task["id"], wait_s=60))["state"]


def test_an_owner_whose_backup_is_offline_pays():
    sim, agents = with_offline_backup()
    assert (submit(sim, "beta", wait_s=10)["state"], grants(agents)) == ("DONE", 1)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_request_that_its_caller_does_not_know_as_accepted_pays_once_across_a_takeover(restarts):
    sim, agents = with_offline_backup()
    sim.world.start(sim[SPARE])
    sim.world.run_until(lambda: copy_of(sim)["state"] == "linked")
    drop(sim, MessageType.HOSTED_REPORT)
    task = submit(sim, "beta")
    if restarts:
        sim.world.run_until(lambda: len(agents.runs) == 2)
        sim.restart("alpha")
    sim.world.run(10 * SECOND)
    sim.world.crash(sim["alpha"])
    drop(sim, None)
    await_queen(sim)
    assert (await_state(sim, task), grants(agents)) == ("DONE", 1)
