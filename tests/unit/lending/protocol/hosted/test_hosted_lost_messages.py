"""An owner receives each request and message once, even if the caller's backup takes over without it."""

import pytest

from lending.protocol.borrower.mailbox.operations import ListMessages, TaskSend
from lending.protocol.commands.task_commands import TaskList
from tests.support.backed import SPARE, backed, force_takeover, lose_copies
from tests.support.borrower import ask, submit
from tests.support.hosting import hosted
from tests.support.lenders import ended
from wire.time import SECOND

pytestmark = pytest.mark.long


def with_request():
    sim, agents = backed(beta=(hosted(),))
    agents.takes = 3600 * SECOND
    task = submit(sim)
    sim.world.run(2 * SECOND)
    return sim, task


def send(sim, name, task, value, key=None):
    ask(sim, name, TaskSend(task=task["id"], name="item", value=value, key=key))
    sim.world.run(3 * SECOND)


def at_owner(sim):
    (task,) = ask(sim, "beta", TaskList())["tasks"]
    return [one["value"] for one in ask(sim, "beta", ListMessages(task=task["id"]))["messages"]]


def test_a_message_that_is_sent_again_with_its_key_arrives_once():
    sim, task = with_request()
    lose_copies(sim)
    send(sim, "alpha", task, b'{"a":1,"b":2}', "k1")
    force_takeover(sim)
    send(sim, SPARE, task, b"2", "k2")
    send(sim, SPARE, task, b'{"b": 2, "a": 1}', "k1")
    send(sim, SPARE, task, b"2", "k3")
    assert at_owner(sim) == [{"a": 1, "b": 2}, 2, 2]


def test_a_lost_request_that_is_submitted_again_runs_once():
    sim, agents = backed(beta=(hosted(),))
    agents.takes = 10 * SECOND
    lose_copies(sim)
    submit(sim, key="order")
    sim.world.run_until(lambda: agents.runs)
    force_takeover(sim)
    assert (ended(sim, submit(sim, SPARE, key="order"), SPARE)["state"], len(agents.runs)) == ("DONE", 1)
