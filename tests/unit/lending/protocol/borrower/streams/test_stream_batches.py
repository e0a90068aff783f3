"""Many streams share their messages and requests, and each still arrives exactly."""

from __future__ import annotations

import json
import random

import pytest

from lending.protocol.borrower.streams.groups import ReadStreams, StreamReader
from lending.protocol.commands.task_commands import TaskStream
from lending.protocol.common.streams import Written
from lending.protocol.effects.agent_io import RunEnded, StreamsWritten
from lending.protocol.messages.stream_batches import StreamPart, StreamParts
from lending.protocol.messages.task_messages import TaskOutput
from mesh.protocol.events import Command
from tests.support.borrower import name_of, pool, refused, running, says, sim_of
from tests.support.lenders import Tap, ask, tell
from wire.frame import code_of
from wire.time import SECOND
from wire.types import MessageType


class Chats:
    """Three tasks of alpha that run at beta, and a group that reads them."""

    def __init__(self):
        self.sim, agents = sim_of({"beta": (pool(count=3),)})
        self.ids = [running(self.sim, agents, takes_s=1000)[0]["id"] for _ in range(3)]
        self.runs, self.shown = agents.runs, [[], [], []]
        readers = tuple(StreamReader(reader=number, task=id_) for number, id_ in enumerate(self.ids))
        self.last = ask(self.sim, "alpha", ReadStreams(add=readers))

    def write(self, values):
        lines = {number: Written(1 + number, json.dumps(value).encode() + b"\n") for number, value in values.items()}
        tell(self.sim, "beta", StreamsWritten(tuple((self.runs[at].order.run, one) for at, one in lines.items())))

    def request(self, **fields):
        return ReadStreams(group=self.last["group"], turn=self.last["turn"], **fields)

    def read(self, **fields):
        self.last = ask(self.sim, "alpha", self.request(**fields))
        for page in self.last["pages"]:
            self.shown[page["reader"]] += [item["value"] for item in page["items"]] + [page["state"]] * page["ended"]
        return self.last["pages"]


def test_one_message_and_one_response_carry_all_streams_that_have_changed():
    chats = Chats()
    tap = Tap(chats.sim)
    chats.write({0: "a", 2: "c"})
    assert [len(one.parts) for one in tap.to("alpha", MessageType.STREAM_PARTS, StreamParts)] == [2]
    assert [page["reader"] for page in chats.read()] == [0, 2]
    chats.sim.world.run(5 * SECOND)
    assert not tap.to("alpha", MessageType.TASK_OUTPUT, TaskOutput), "nothing is sent again"
    chats.write({1: "b", 2: "d"})
    tell(chats.sim, "beta", RunEnded(run=chats.runs[0].order.run, value=b"1", written=Written(1, b'"a"\n"z"\n')))
    chats.read(remove=(2,))
    assert (chats.shown, chats.read()) == ([["a", "z", "DONE"], ["b"], ["c"]], [])


@pytest.mark.parametrize("seed", range(3))
def test_streams_are_complete_despite_lost_messages(seed):
    chats, rng, said = Chats(), random.Random(seed), [[], [], []]
    lossy = MessageType.STREAM_PARTS, MessageType.STREAM_ACKS, MessageType.TASK_OUTPUT, MessageType.OUTPUT_ACK
    chats.sim.world.tamper = lambda host, peer, send: (
        None if code_of(send.message) in lossy and rng.random() < 0.3 else send.message
    )
    for value in range(40):
        writers = rng.sample(range(3), rng.randint(1, 3))
        chats.write(dict.fromkeys(writers, value))
        for number in writers:
            said[number].append(value)
        chats.read()
    chats.sim.world.tamper = lambda host, peer, send: send.message
    chats.sim.world.run(5 * SECOND)
    chats.read()
    assert chats.shown == said


def test_a_backlog_arrives_in_several_responses():
    chats, values = Chats(), [str(number) * 200_000 for number in range(5)]
    for value in values:
        chats.write(dict.fromkeys(range(3), value))
    responses = sum(1 for _ in iter(chats.read, []))
    assert (chats.shown, responses > 2) == ([values] * 3, True)


def test_a_member_cannot_write_to_a_run_that_it_was_not_given():
    chats = Chats()
    says(
        chats.sim, "gamma", MessageType.STREAM_PARTS, StreamParts((StreamPart(name_of(chats.runs[0]), 1, 0, b"1\n"),))
    )
    assert ask(chats.sim, "alpha", TaskStream(task=chats.ids[0]))["items"] == []


def test_a_client_learns_that_it_has_missed_a_response_or_lost_its_group():
    chats = Chats()
    repeated = chats.request()
    chats.read()
    assert "was missed" in refused(chats.sim, "alpha", repeated).message
    chats.sim.world.deliver(chats.sim["alpha"], Command(request_id=10**9, operation=chats.request(wait_s=20)))
    ask(chats.sim, "alpha", ReadStreams(group=chats.last["group"]))  # it ends that wait, whose response is lost
    chats.sim.world.run(SECOND)
    chats.last["turn"] += 1
    chats.read(add=(StreamReader(reader=7, task="0" * 32),))
    assert chats.last["dropped"] == [7]
    chats.sim.world.run(31 * SECOND)
    assert "no longer has" in refused(chats.sim, "alpha", chats.request()).message
