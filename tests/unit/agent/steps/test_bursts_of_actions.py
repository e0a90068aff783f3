"""Once-only steps that finish together stay within the node's limits, so that none loses its result."""

from types import SimpleNamespace

import pytest

from lending.agents.run.durable_steps import MAX_OPEN, MAX_OPEN_BYTES
from zenmesh.agent.attempt.hooks import Hooks
from zenmesh.agent.attempt.lifetime import Attempt
from zenmesh.agent.attempt.step_requests import StepRequests
from zenmesh.agent.common.waiting import Changes
from zenmesh.agent.steps.once import OnceActions


@pytest.fixture
def sent():
    return []


@pytest.fixture
def attempt(sent):
    return Attempt(SimpleNamespace(changes=Changes(), send=lambda op, **members: sent.append(members)), "task")


def store(attempt, count, size):
    requests, value = StepRequests(attempt), b"1" * size
    for number in range(count):
        requests.start("put_step", str(number), once=True, value_json=value)
    return requests


@pytest.mark.parametrize(("count", "size"), [(3000, 1), (300, 400_000), (15, 8 << 20)])
def test_results_wait_until_the_node_has_room(attempt, sent, count, size):
    requests, names = store(attempt, count, size), []
    requests.start("get_step", "later")
    while sent:
        assert len(sent) <= MAX_OPEN
        assert sum(len(one.get("value_json", "")) for one in sent) <= MAX_OPEN_BYTES
        names.append((oldest := sent.pop(0))["name"])
        requests.on_answer({"id": oldest["id"], "found": False})
    assert names == [*map(str, range(count)), "later"]


def test_a_small_burst_is_sent_at_once(attempt, sent):
    store(attempt, 100, 10_000)
    assert len(sent) == 100


def test_queued_results_are_sent_before_the_attempt_ends(attempt, sent):
    store(attempt, 1050, 1)
    attempt.end()
    assert len(sent) == 1050


def test_a_second_request_for_a_key_does_not_overtake_its_result(attempt, sent):
    actions = OnceActions(attempt, Hooks())
    actions.begin_storing("pay")
    actions._request("pay", None)
    actions._request("ship", None)
    assert [one["key"] for one in sent] == ["ship"]
    actions.end_storing("pay")
    assert [one["key"] for one in sent] == ["ship", "pay"]
