"""A submission that the client resends, because the reply was lost, runs its task once."""

from __future__ import annotations

import json

import pytest

import zenmesh
from chaos.simulator.customers import row_in
from mesh.api import routes
from mesh.protocol.commands import Success
from tests.support.borrower import pool, sim_of
from wire.time import SECOND


class LosingReplies:
    """A transport to a simulated node. Every other submission loses its reply, after its task has failed."""

    def __init__(self):
        self.sim, self.agents = sim_of({"beta": (pool(),)})
        self.agents.fails = lambda run: "no paper"
        self.submissions = 0

    def request(self, method, target, body=b""):
        outcome = self.sim.world.ask(self.sim["alpha"], routes.parse(target.removeprefix(routes.PREFIX), body))
        if "submit" in target:
            self.submissions += 1
            self.sim.world.run(10 * SECOND)
            if self.submissions % 2:
                raise zenmesh.NotRunning("the connection was lost")
        status, answer = routes.answer(Success(result=row_in(outcome)))
        return status, json.dumps(answer).encode()


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr("zenmesh.client.session._RETRY_S", 0)
    return LosingReplies()


def connected(node):
    client = zenmesh.connect(node, on_warning=lambda warning: None)
    client.status()  # a client retries only once it has reached its node
    return client


@pytest.mark.parametrize("key", [None, "k"])
@pytest.mark.parametrize("is_batch", [False, True])
def test_each_call_runs_a_failing_task_once(node, key, is_batch):
    client = connected(node)
    for calls in 1, 2:
        (task,) = client.map_tasks("indexer", [1], key=key) if is_batch else [client.submit("indexer", key=key)]
        assert (task.info["state"], len(node.agents.runs), node.submissions) == ("FAILED", calls, 2 * calls)


@pytest.mark.parametrize("key", [None, "k"])
def test_run_reports_the_failure_whose_reply_was_lost(node, key):
    with pytest.raises(zenmesh.TaskFailed, match="no paper"):
        connected(node).run("indexer", key=key)
    assert (len(node.agents.runs), node.submissions) == (1, 2)


def test_a_generated_key_is_the_task_id_and_can_be_submitted_again(node):
    client = connected(node)
    first = client.submit("indexer")
    again = client.submit("indexer", key=first.id)
    assert (again.info["key"], again.id == first.id, len(node.agents.runs)) == (first.id, False, 2)
