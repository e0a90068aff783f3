"""Messages to a caller's task reach the owner's task once and in order, and their receipts come back."""

from itertools import count

import pytest

from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.borrower.mailbox.operations import ListMessages, TaskSend
from lending.protocol.commands.task_commands import TaskStop
from lending.protocol.effects.agent_io import StepAsked, StepResult
from lending.protocol.hosted.messages import HostedMessage, HostedRequest
from tests.support.borrower import submit, wait
from tests.support.hosting import World, hosted
from tests.support.lenders import ask, forge, tell
from wire.types import MessageType
from zenmesh.agent_contract import receipt_step

_CALLS = count(1 << 20)


def send(world: World, task: dict, value: bytes, at: str = "alpha") -> None:
    ask(world.sim, at, TaskSend(task=task["id"], name="reply", value=value))


def listed(world: World, task: dict, at: str = "alpha", field: str = "value") -> list[object]:
    return [one[field] for one in ask(world.sim, at, ListMessages(task=task["id"]))["messages"]]


def at_owner(world: World) -> list[object]:
    return listed(world, world.tasks()[-1], "beta")


def report(world: World, run, position: int, error: bytes = b"") -> None:
    result, name = StepResult(error or b"0", failed=bool(error)), receipt_step("caller:reply", position)
    tell(world.sim, run.host, StepAsked(run=run.order.run, call=next(_CALLS), name=name, result=result))


def test_messages_arrive_once_and_in_order_across_a_partition_and_restarts():
    world = World()
    task = submit(world.sim, delay_s=1)
    send(world, task, b"1")
    world.agents.takes *= 10_000
    world.run(2)
    assert at_owner(world) == [1]
    large = "x" * 200_000  # a request has room for only one
    world.cut()
    for value in (b'"%s"' % large.encode(), b'"%s"' % large.encode(), b"1"):
        send(world, task, value)
    world.sim.restart("alpha")
    world.sim.world.heal()
    world.sim.world.run_until(lambda: len(at_owner(world)) == 4)
    world.sim.restart("beta")
    send(world, task, b"2")
    world.run(15)
    assert at_owner(world) == [1, large, large, 1, 2]


def test_the_caller_learns_what_became_of_its_own_messages_only():
    world = World()
    task, run = world.start(takes_s=3)
    send(world, world.tasks()[0], b'"from the staff"', "beta")
    for value in (b"1", b"2", b"3"):
        send(world, task, value)
    world.run(0.5)
    for position, error in enumerate((b"", b'"a private rule"')):
        report(world, run, position, error)
    assert listed(world, world.tasks()[0], "beta", "name") == ["reply", *["caller:reply"] * 3]
    assert "without receiving 2 messages" in wait(world.sim, task)["warnings"][0]
    assert listed(world, task, field="state") == ["received", "invalid", "unreceived"]
    assert "private" not in listed(world, task, field="error")[1]


def test_a_retry_forwards_what_the_failed_request_could_not_deliver():
    world = World()
    task, run = world.start(takes_s=2)
    send(world, task, b"1")
    world.run(0.5)
    report(world, run, 0)
    world.agents.fails = lambda one: "it fails" if one is run else ""
    world.cut()
    send(world, task, b"2")
    world.run(3)
    world.sim.world.heal()
    assert "without receiving 1 message:" in wait(world.sim, task)["warnings"][0]
    ask(world.sim, "alpha", TaskRetry(tasks=(task["id"],)))
    world.run(1)
    assert (len(world.tasks()), at_owner(world)) == (2, [1, 2])


def test_the_owner_stores_no_invalid_message_and_none_after_it():
    world = World()
    world.start(key="k")
    for bad in (HostedMessage(bytes(16), "a\x1e", b"1"), HostedMessage(bytes(16), "reply", b"{")):
        request = HostedRequest(id=bytes(16), key="k", number=1, messages=(bad, HostedMessage(b"1" * 16, "a", b"1")))
        forge(world.sim, "alpha", "beta", MessageType.HOSTED_REQUEST, request)
    assert at_owner(world) == []


def test_messages_count_towards_the_callers_daily_requests():
    world = World(beta=(hosted(requests_per_day=4),))
    task, _ = world.start()
    large = "x" * 5000  # counts twice
    for value in (b'"%s"' % large.encode(), b"1", b"2"):
        send(world, task, value)
    world.run(10)
    assert (at_owner(world), listed(world, task)) == ([large, 1], [large, 1, 2])


@pytest.mark.parametrize("received", [1, 2])
def test_the_caller_learns_which_messages_a_cancelled_request_had_received(received):
    world = World()
    task, run = world.start()
    for value in (b"1", b"2"):
        send(world, task, value)
    world.run(0.5)
    world.cut()
    for position in range(received):
        report(world, run, position)
    ask(world.sim, "alpha", TaskStop(task=task["id"], abandon=True))
    assert "may or may not have received 2 messages" in str(world.show(task)["warnings"])
    world.sim.world.heal()
    world.run(15)
    assert listed(world, task, field="state") == ["received", "received" if received == 2 else "unreceived"]
    assert ["without receiving 1 message" in one for one in world.show(task)["warnings"]] == [True] * (2 - received)


def test_a_restarted_caller_gets_the_receipts_of_more_messages_than_fit_into_a_request():
    world = World()
    task, run = world.start(takes_s=3)
    for _ in range(3):
        send(world, task, b'"%s"' % (b"x" * 200_000))
    world.run(1)
    world.cut()
    for position in range(3):
        report(world, run, position)
    world.run(3)
    world.sim.restart("alpha")
    world.sim.world.heal()
    assert (wait(world.sim, task)["warnings"], listed(world, task, field="state")) == ([], ["received"] * 3)
