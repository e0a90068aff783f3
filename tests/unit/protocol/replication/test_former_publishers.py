"""Cursors stay short and exact when many publishers have left the federation."""

from __future__ import annotations

import json
import random
from dataclasses import replace
from typing import Any

import pytest

from crdt.owner_log import Limits
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.long_polls import LongPolls
from mesh.protocol.replication.message_ring import append
from mesh.protocol.replication.subscriptions import ReadMessages, Subscriptions
from tests.support.governed import refused, result
from tests.support.replicas import LogWriter, replica_of
from tests.support.small_swarms import formed
from tests.support.sync_pair import Ring

RETAINS_THREE = Limits(entries_per_owner=12)
SHORT = 5000  # characters; a cursor that lists 200 publishers is longer


class Fleet:
    """A node that has the logs of publishers which are not members. Each message is [publisher, serial number]."""

    def __init__(self, publishers: int, messages: int = 1) -> None:
        sim, self.ring = formed("alpha"), Ring()
        self.now = sim.world.now
        self.context = replace(sim.node("alpha").context, replica=replica_of(self.ring))
        self.context.lifecycle = Lifecycle.OPERATIONAL
        self.service = Subscriptions(self.context, LongPolls(self.context))
        self.stamp = self.context.latest_stamp(self.now) - 10**12
        self.writers: dict[int, LogWriter] = {}
        for publisher in range(publishers):
            for _ in range(messages):
                self.publish(publisher)

    def publish(self, publisher: int, topic: str = "t", arrives: bool = True) -> list[int]:
        writer = self.writers[publisher] = self.writers.get(publisher) or LogWriter(self.ring, f"w{publisher}")
        value = [publisher, len(writer.batches)]
        log = writer.replica.logs.get(writer.author)
        deletions, puts = append(log, RETAINS_THREE, [(topic, 1, json.dumps([value]).encode())])
        self.stamp += 1000
        writer.write(*deletions, *puts, hlc=self.stamp)
        if arrives:
            self.receive(publisher)
        return value

    def receive(self, publisher: int) -> None:
        for batch in self.writers[publisher].batches:
            self.context.replica.receive(batch)

    def ask(self, **fields: Any) -> Any:
        out = Outbox()
        self.service.commands()[ReadMessages](1, ReadMessages(**fields), self.now, out)
        (reply,) = out.effects
        return reply.outcome  # type: ignore[union-attr]

    def start(self, replay: bool = False) -> str:
        return str(result(self.ask(replay=replay))["start"])

    def read(self, cursor: str, prefix: str = "") -> tuple[list[Any], list[str]]:
        """Return the values, with a gap as ("gap", missed), and each one's cursor, followed by the final cursor."""
        items = []
        while (page := result(self.ask(cursor=cursor, prefix=prefix)))["items"]:
            items, cursor = items + page["items"], page["cursor"]
        values = [json.loads(bytes(one["value"])) if "value" in one else ("gap", one["missed"]) for one in items]
        return values, [*(one["cursor"] for one in items), page["cursor"]]


@pytest.mark.matrix
@pytest.mark.parametrize("messages", [1, 4])
def test_a_replay_can_resume_from_short_cursors(messages: int) -> None:
    fleet = Fleet(200, messages)
    expected = [[publisher, serial] for publisher in range(200) for serial in range(messages)[-3:]]
    values, cursors = fleet.read(fleet.start(replay=True))
    assert values == expected
    assert max(map(len, cursors)) < SHORT
    for index in (0, 100, len(expected) - 2):
        assert fleet.read(cursors[index])[0] == expected[index + 1 :]


@pytest.mark.long
def test_a_cursor_of_release_0_8_is_shortened() -> None:
    fleet = Fleet(200)
    parts = [
        f"{one.author.swarm[:8].hex()}-1-{one.log.head.hlc:x}-1" for one in fleet.writers.values() if one.log.head
    ]
    del parts[7]
    values, cursors = fleet.read(".".join([fleet.context.federation[:4].hex(), *parts]))
    assert values == [[7, 0]]
    assert max(map(len, cursors)) < SHORT
    assert fleet.read(cursors[-1])[0] == []


@pytest.mark.long
def test_skipping_other_topics_keeps_the_cursor_short() -> None:
    fleet = Fleet(0)
    cursor = fleet.start()
    for publisher in range(200):
        fleet.publish(publisher, "busy")
    expected = fleet.publish(200, "quiet")
    values, cursors = fleet.read(cursor, "quiet")
    assert values == [expected]
    assert max(map(len, cursors)) < SHORT


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.soak)])
def test_returning_publishers_are_delivered_exactly_once(seed: int) -> None:
    choose, fleet = random.Random(seed), Fleet(100)
    cursor = fleet.start()
    for step in range(1, 5):
        cut_off = [*choose.sample(range(100), 4), 1000 + step]
        late = [fleet.publish(publisher, arrives=False) for publisher in cut_off]
        newcomers = [fleet.publish(publisher) for publisher in range(100 * step, 100 * step + 60)]
        values, cursors = fleet.read(cursor)
        assert values == newcomers
        for publisher in cut_off:
            fleet.receive(publisher)
        returned = [fleet.publish(publisher) for publisher in choose.sample(range(100), 60)]
        values, cursors = fleet.read(cursors[-1])
        assert values == late + returned
        index = choose.randrange(len(values))
        assert fleet.read(cursors[index])[0] == values[index + 1 :]
        cursor = cursors[-1]
        assert len(cursor) < SHORT


def test_a_returning_publisher_that_drops_messages_causes_an_exact_gap() -> None:
    fleet = Fleet(60)
    cursor = fleet.start()
    published = [fleet.publish(0) for _ in range(5)]
    assert fleet.read(cursor)[0] == [("gap", 2), *published[2:]]


@pytest.mark.long
def test_too_many_late_messages_are_reported_as_a_gap_once_the_node_is_in_sync() -> None:
    fleet = Fleet(60)
    for publisher in range(60):
        fleet.publish(publisher, arrives=False)
    for publisher in range(60, 90):
        fleet.publish(publisher)
    cursor = fleet.start()
    for publisher in range(60):
        fleet.receive(publisher)
    fleet.context.lifecycle = Lifecycle.SYNCING
    assert fleet.read(cursor) == ([], [cursor])
    fleet.context.lifecycle = Lifecycle.OPERATIONAL
    values, cursors = fleet.read(cursor)
    assert values[0] == ("gap", None)
    expected = fleet.publish(0)
    assert fleet.read(cursors[-1])[0] == [expected]


def test_a_truncated_summary_is_refused() -> None:
    fleet = Fleet(60)
    assert "damaged" in refused(fleet.ask(cursor=fleet.start()[:200])).message
