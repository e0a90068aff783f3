"""An owner may have received the requests and messages that a takeover at the caller has lost."""

import pytest

from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.borrower.mailbox.operations import ListMessages, TaskSend
from lending.protocol.commands.task_commands import TaskList
from tests.support.backed import SPARE, backed, lose_copies, take_over
from tests.support.borrower import ask, submit
from tests.support.hosting import hosted
from tests.support.lenders import ended, shown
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


def bring_back_old_queen(sim):
    sim.world.tamper = lambda host, peer, effect: effect.message
    sim.world.start(sim["alpha"])
    sim.world.run(20 * SECOND)


def test_a_message_that_is_sent_again_with_its_key_arrives_once():
    sim, task = with_request()
    lose_copies(sim)
    send(sim, "alpha", task, b'{"a":1,"b":2}', "k1")
    take_over(sim)
    send(sim, SPARE, task, b"2", "k2")
    send(sim, SPARE, task, b'{"b": 2, "a": 1}', "k1")
    send(sim, SPARE, task, b"2", "k3")
    assert at_owner(sim) == [{"a": 1, "b": 2}, 2, 2]


def test_a_lost_message_is_not_reported_as_undelivered():
    sim, task = with_request()
    lose_copies(sim)
    send(sim, "alpha", task, b"1")
    take_over(sim)
    bring_back_old_queen(sim)
    (row,) = ask(sim, SPARE, ListMessages(task=task["id"]))["messages"]
    assert (at_owner(sim), row["state"], row["error"]) == ([1], "lost", "beta may have received it")
    assert "beta may still have received" in str(shown(sim, task, SPARE)["warnings"])


def test_a_lost_request_names_its_owner_and_a_retry_does_not_run_it_again():
    sim, agents = backed(beta=(hosted(),))
    agents.takes = 10 * SECOND
    lose_copies(sim)
    task = submit(sim)
    sim.world.run_until(lambda: agents.runs)
    take_over(sim)
    bring_back_old_queen(sim)
    assert "beta may still run the request" in shown(sim, task, SPARE)["error"]
    (retried,) = ask(sim, SPARE, TaskRetry(tasks=(task["id"],)))["tasks"]
    assert (ended(sim, {"id": retried["retried_as"]}, SPARE)["state"], len(agents.runs)) == ("DONE", 1)
