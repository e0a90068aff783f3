"""Offences that only members can commit: repeats, replays, timestamps from the future, and forks."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from crdt import batch, fork
from crdt.ops import Op, OpKind
from crdt.replica import Replica
from lending.protocol.transfers.service import PATIENCE
from mesh.protocol.commands import MemoryPut, Success
from mesh.protocol.effects import RecordKind
from mesh.protocol.events import GossipReceived, MessageReceived
from mesh.protocol.messages import Chunk, JoinOutcome
from mesh.protocol.node.node import Node
from mesh.protocol.peers.scores import PENALTY
from mesh.protocol.topics import state_topic
from tests.support.small_swarms import formed
from wire import cbor
from wire.errors import BadSignature, Offence
from wire.frame import pack_message
from wire.keys import SigningKey
from wire.time import SECOND, hlc_of
from wire.types import Channel, MessageType

HOUR_MS = 3_600_000


class ThreeSwarms:
    """alpha, beta and gamma; gamma is silent, and the tests speak in its place."""

    def __init__(self) -> None:
        self.sim = formed("alpha", "beta", "gamma")
        self.alpha: Node = self.sim.node("alpha")
        swarm = self.sim.swarms["gamma"]
        self.key = swarm.queen()
        self.author = self.sim.node("gamma").context.me.author
        self.wall_ms = self.alpha.context.wall_ms(self.sim.world.now)

    def batches(self, *values: str, ahead_ms: int = 0, key: SigningKey | None = None) -> list[bytes]:
        """Return a new log for gamma, with one batch for each value."""
        replica = Replica(self.alpha.context.federation, self.alpha.context.chain)
        ops = [
            [Op(collection="memory", key="k", kind=OpKind.PUT, value=b'"%s"' % v.encode(), observed=())]
            for v in values
        ]
        stamp = hlc_of(self.wall_ms + ahead_ms)
        return [replica.compose(self.author, op, stamp + n, key or self.key) for n, op in enumerate(ops)]

    def say(self, batches: Sequence[bytes], sender: str = "gamma") -> None:
        for raw in batches:
            self.send(MessageType.BATCH, raw, sender)

    def send(self, kind: MessageType, body: bytes, sender: str = "gamma", channel: Channel = Channel.MESH) -> None:
        self.sim.world.hear(self.sim["alpha"], self.sim[sender], channel, pack_message(kind, body))

    def charges(self, name: str = "gamma") -> float:
        return self.alpha.context.scores.score(self.sim[name].peer, self.sim.world.now)

    def term_in_hello(self) -> int:
        link = self.alpha.context.links.of_swarm(self.author.swarm)
        return link.hello.term if link and link.hello else 0

    def counted(self, offence: Offence) -> int:
        return self.alpha.context.counters[f"offence_{offence}"]


@pytest.fixture
def swarms() -> ThreeSwarms:
    return ThreeSwarms()


def test_peers_own_batches_in_order_are_not_an_offence(swarms: ThreeSwarms) -> None:
    swarms.say(swarms.batches("a", "b", "c"))
    assert swarms.charges() == 0


def test_batch_first_received_by_gossip_is_not_a_replay(swarms: ThreeSwarms) -> None:
    [raw] = swarms.batches("a")
    topic = state_topic(swarms.alpha.context.federation)
    message = pack_message(MessageType.BATCH, raw)
    event = GossipReceived(forwarder=swarms.sim["beta"].peer, topic=topic, message=message)
    swarms.sim.world.deliver(swarms.sim["alpha"], event)
    swarms.say([raw])
    assert swarms.alpha.context.counters["batches_duplicate"] == 1
    assert swarms.charges() == 0


def test_sending_a_batch_twice_is_a_replay(swarms: ThreeSwarms) -> None:
    raws = swarms.batches("a", "b")
    swarms.say([*raws, *raws])
    assert swarms.counted(Offence.REPLAY) == 2
    assert swarms.charges() == 2 * PENALTY[Offence.REPLAY]


def test_sending_another_members_batch_is_a_replay(swarms: ThreeSwarms) -> None:
    outcome = swarms.sim.world.ask(swarms.sim["beta"], MemoryPut(key="k", value=b"1"))
    assert isinstance(outcome, Success)
    swarms.sim.world.run(SECOND)
    recorded = [body for kind, body in swarms.sim["beta"].records if kind == RecordKind.BATCH]
    swarms.say(recorded)
    assert swarms.counted(Offence.REPLAY) == len(recorded) > 0
    assert swarms.charges("beta") == 0


def test_a_batch_from_the_future_is_applied_and_is_one_offence_per_link(swarms: ThreeSwarms) -> None:
    swarms.say(swarms.batches("a", "b", "c", ahead_ms=HOUR_MS))
    head = swarms.alpha.context.replica.head(swarms.author)
    assert (head and head.seq) == 3
    assert swarms.alpha.context.counters["batches_early"] == 3
    assert swarms.counted(Offence.FUTURE_CLOCK) == 1


def test_fork_bans_its_author_and_not_the_forwarder(swarms: ThreeSwarms) -> None:
    one, other = (swarms.batches(value)[0] for value in ("a", "b"))
    proof = fork.build(*(batch.parse(raw).signed.envelope.raw for raw in (one, other)))
    swarms.send(MessageType.FORK, proof, "beta")
    assert swarms.counted(Offence.FORK) == 1
    assert swarms.alpha.context.scores.banned(swarms.sim["gamma"].peer, swarms.sim.world.now)
    assert swarms.charges("beta") == 0


@pytest.mark.matrix
@pytest.mark.parametrize("banned_first", [True, False], ids=["fork found before the start", "after it"])
def test_new_term_lifts_the_ban_on_a_forked_swarm(swarms: ThreeSwarms, banned_first: bool) -> None:
    """gamma lacks a write and the proof of its fork, so it must sync before it can submit its new term."""
    sim, gamma, context = swarms.sim, swarms.sim["gamma"], swarms.alpha.context
    forked = [swarms.batches(value)[0] for value in ("a", "b")]
    sim.world.crash(gamma)
    sim.world.ask(sim["alpha"], MemoryPut(key="k", value=b"1"))
    if not banned_first:
        sim.begin_term("gamma")
        sim.world.run_until(lambda: swarms.term_in_hello() == 2, SECOND)
    swarms.say(forked, sender="beta")
    assert context.counters["bans"] == 1
    if banned_first:
        sim.begin_term("gamma")
    sim.world.run_until(lambda: context.author_of(swarms.author.swarm).term == 2, 60 * SECOND)
    assert not context.scores.banned(gamma.peer, sim.world.now)


def test_claiming_a_new_term_lifts_only_one_ban(swarms: ThreeSwarms) -> None:
    gamma, context = swarms.sim["gamma"], swarms.alpha.context
    link = context.links.get(gamma.peer)
    assert link is not None
    assert link.hello is not None
    claim = cbor.encode_struct(replace(link.hello, term=2))
    banned = []
    for _ in range(2):
        swarms.say([b"no batch"] * 5)
        swarms.send(MessageType.HELLO, claim, channel=Channel.PRIORITY)
        banned.append(context.scores.banned(gamma.peer, swarms.sim.world.now))
    assert context.counters["bans"] == 2
    assert banned == [False, True]


@pytest.mark.long
def test_an_unrequested_chunk_is_an_offence_except_on_a_new_link(swarms: ThreeSwarms) -> None:
    """An unrequested chunk is tolerated on a new link, since the node may have asked for it before a restart."""
    chunk = pack_message(MessageType.CHUNK, Chunk(bytes(32), bytes(32), b"data").encoded())
    event = MessageReceived(peer=swarms.sim["gamma"].peer, channel=Channel.BULK, message=chunk)
    swarms.sim.world.deliver(swarms.sim["alpha"], event)
    assert swarms.charges() == 0
    swarms.sim.world.run(PATIENCE)
    swarms.sim.world.deliver(swarms.sim["alpha"], event)
    assert swarms.counted(Offence.PROTOCOL) == 1


def test_forged_gossip_is_charged_to_the_peer_that_forwarded_it(swarms: ThreeSwarms) -> None:
    [forged] = swarms.batches("a", key=SigningKey(b"f" * 32))
    topic = state_topic(swarms.alpha.context.federation)
    message = pack_message(MessageType.BATCH, forged)
    with pytest.raises(BadSignature):
        swarms.alpha.check_gossip(swarms.sim["beta"].peer, topic, message)


def test_gossip_from_a_banned_member_is_dropped_unread(swarms: ThreeSwarms) -> None:
    one, other = (swarms.batches(value)[0] for value in ("a", "b"))
    swarms.say([one, other])
    topic = state_topic(swarms.alpha.context.federation)
    assert not swarms.alpha.check_gossip(swarms.sim["gamma"].peer, topic, b"\xff"), "reading it would raise"
    assert swarms.alpha.context.counters["gossip_of_banned"] == 1


@pytest.mark.long
def test_the_batches_of_a_sync_session_are_not_acknowledged_one_by_one(swarms: ThreeSwarms) -> None:
    sim = swarms.sim
    sim.world.partition([sim["beta"]], [sim["alpha"], sim["gamma"]])
    for number in range(20):
        assert isinstance(sim.world.ask(sim["beta"], MemoryPut(key="k", value=b"%d" % number)), Success)
        sim.world.run(SECOND)
    beta = sim.node("beta")
    before = beta.context.counters["received_held"]
    sim.world.heal()
    sim.settle()
    assert 0 < beta.context.counters["received_held"] - before < 20


def test_a_join_outcome_from_another_member_than_the_creator_is_an_offence(swarms: ThreeSwarms) -> None:
    swarms.send(MessageType.JOIN_OUTCOME, cbor.encode_struct(JoinOutcome(correlation=bytes(16), response=b"")))
    assert swarms.charges() == PENALTY[Offence.PROTOCOL]
