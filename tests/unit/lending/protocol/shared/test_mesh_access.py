"""Shared tasks use the shared memory and topics. A failover may repeat a write, but loses and reorders none."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from itertools import count
from typing import Any

import msgspec
import pytest

from lending.protocol.effects.agent_io import AnswerCall, RunCall
from mesh.protocol.events import Notice
from mesh.protocol.replication.shared import SharedMemory
from tests.support.shared_fleet import NAMES, SharedFleet, shared_fleet
from wire.frame import code_of
from wire.time import SECOND
from wire.types import MessageType

REPLICATION = {kind for kind in MessageType if kind.name.startswith(("BATCH", "SYNC_"))}


@dataclass
class Agent:
    """A running shared task at `fleet.one`, with both prefixes."""

    fleet: SharedFleet
    answers: dict[int, AnswerCall] = field(default_factory=dict)
    numbers: count = field(default_factory=count)

    def send(self, operation: str, **body: Any) -> int:
        number, run = next(self.numbers), self.fleet.agents.runs[0].order.run
        call = RunCall(run=run, call=number, operation=operation, body=json.dumps(body).encode())
        self.fleet.sim.world.deliver(self.fleet.sim[self.fleet.one], Notice(body=call))
        return number

    def answer(self, number: int) -> AnswerCall:
        self.fleet.sim.world.run_until(lambda: number in self.answers)
        return self.answers[number]

    def call(self, operation: str, **body: Any) -> Any:
        answer = self.answer(self.send(operation, **body))
        assert not answer.failure, answer
        return json.loads(answer.result)

    def stored(self, key: str, name: str) -> Any:
        sim = self.fleet.sim
        found = sim.node(name).services.find(SharedMemory).read(key, sim.world.now)
        return found and json.loads(msgspec.json.encode(found["value"]))


@pytest.fixture
def agent() -> Agent:
    fleet = shared_fleet()
    agent, fleet.agents.takes = Agent(fleet), 1_000 * SECOND
    fleet.start(swarm=fleet.one, memory_prefix="job/", topic_prefix="done/", subtask_depth=1)
    fleet.sim.world.instruct = lambda host, order: (
        agent.answers.update({order.call: order}) if isinstance(order, AnswerCall) else fleet.agents.take(host, order)
    )
    return agent


def lose_writes(fleet: SharedFleet, *receivers: str) -> None:
    """Keep the memory's replication from reaching these nodes. The log of shared tasks is not affected."""
    peers = {fleet.sim[name].peer for name in receivers}
    fleet.sim.world.tamper = lambda host, peer, send: (
        None if peer in peers and code_of(send.message) in REPLICATION else send.message
    )


def test_a_shared_task_writes_and_publishes_as_the_leader_within_its_prefixes(agent: Agent) -> None:
    leader = agent.fleet.leader
    written = agent.call("shared/put", key="job/state", value="half")
    assert (written["swarm"], written["replicated"]) == (leader, True)
    assert "half" in (agent.stored("job/state", agent.fleet.one), agent.stored("job/state", agent.fleet.other))
    agent.call("shared/add", key="job/seen", element=7)
    assert agent.call("shared/get", key="job/seen")["value"] == [7]
    published = agent.call("messages/publish", topic="done/job", value=1)
    assert (published["swarm"], published["replicated"]) == (leader, True)
    for _ in range(2):
        agent.call("shared/remove", key="job/state")
    assert agent.stored("job/state", leader) is None
    assert agent.answer(agent.send("shared/put", key="other", value=1)).failure == "rejected"
    assert agent.answer(agent.send("messages/publish", topic="other", value=1)).failure == "rejected"
    assert agent.answer(agent.send("shared/put", key="job/seen", value=1)).failure == "usage"


def test_what_a_repetition_would_corrupt_is_refused(agent: Agent) -> None:
    agent.call("shared/add", key="job/seen", element=7)
    refused = (
        agent.send("shared/increment", key="job/count", id="once"),
        agent.send("shared/discard", key="job/seen", element=7),
        agent.send("shared/remove", key="job/seen"),
    )
    assert [agent.answer(number).error_code for number in refused] == 3 * ["not_shareable"]
    assert [agent.stored(key, agent.fleet.leader) for key in ("job/count", "job/seen")] == [None, [7]]


@pytest.mark.long
@pytest.mark.parametrize("skew_ms", [0, 4_800])
def test_a_write_that_only_the_leader_has_is_repeated_and_does_not_replace_a_later_one(
    agent: Agent, skew_ms: int
) -> None:
    fleet, world = agent.fleet, agent.fleet.sim.world
    fleet.sim[fleet.leader].clock_skew_ms = skew_ms
    lose_writes(fleet, fleet.one, fleet.other)
    number = agent.send("shared/put", key="job/state", value=1)
    world.run(SECOND)
    assert (agent.stored("job/state", fleet.leader), agent.answers) == (1, {})
    world.crash(fleet.sim[fleet.leader])
    world.tamper = None
    assert not agent.answer(number).failure
    assert agent.stored("job/state", fleet.other) == 1
    agent.call("shared/put", key="job/state", value=2)
    world.start(fleet.sim[fleet.leader])
    fleet.sim.settle()
    assert [agent.stored("job/state", name) for name in NAMES] == [2, 2, 2]


@pytest.mark.long
@pytest.mark.parametrize("behind", ["one", "other"])  # either can become the successor
def test_a_successor_waits_for_the_acknowledged_writes_of_its_predecessor(agent: Agent, behind: str) -> None:
    fleet, world = agent.fleet, agent.fleet.sim.world
    agent.call("shared/put", key="job/state", value=1)
    lose_writes(fleet, getattr(fleet, behind))
    agent.call("shared/put", key="job/state", value=2)
    fleet.kill_leader()
    assert agent.stored("job/state", getattr(fleet, behind)) == 1
    number = agent.send("shared/get", key="job/state")
    world.run(5 * SECOND)
    world.tamper = None
    assert json.loads(agent.answer(number).result)["value"] == 2


@pytest.mark.long
def test_a_leader_does_not_write_on_a_confirmation_so_old_that_it_may_have_a_successor(agent: Agent) -> None:
    fleet, world, late = agent.fleet, agent.fleet.sim.world, []
    world.tamper = lambda host, peer, send: (
        late.append((host, send)) if code_of(send.message) == MessageType.LOG_ACK else send.message
    )
    number = agent.send("shared/put", key="job/state", value=1)
    world.run(2 * SECOND)
    for host, send in list(late):
        world.hear(fleet.sim[fleet.leader], host, send.channel, send.message)
    world.run(SECOND // 2)
    assert agent.stored("job/state", fleet.leader) is None
    world.tamper = None
    assert not agent.answer(number).failure


@pytest.mark.long
@pytest.mark.parametrize("skew_ms", [600_000, -600_000])
def test_a_leader_with_a_wrong_clock_leaves_the_write_to_another_voter(agent: Agent, skew_ms: int) -> None:
    fleet = agent.fleet
    fleet.sim[fleet.leader].clock_skew_ms = skew_ms
    assert agent.call("shared/put", key="job/state", value=1)["swarm"] != fleet.leader


@pytest.mark.long
def test_a_wrong_leader_that_cannot_be_replaced_keeps_serving_and_writes_once_it_is_right(agent: Agent) -> None:
    fleet, world = agent.fleet, agent.fleet.sim.world
    world.crash(fleet.sim[fleet.other])
    fleet.sim[fleet.leader].clock_skew_ms = 600_000
    number = agent.send("shared/put", key="job/state", value=1)
    world.run(5 * SECOND)
    assert (agent.answers, fleet.host(fleet.leader).is_serving) == ({}, True)
    fleet.sim[fleet.leader].clock_skew_ms = 0
    assert not agent.answer(number).failure
    assert agent.stored("job/state", fleet.one) == 1
