"""The node counts and survives garbage from any peer on any channel."""

from __future__ import annotations

from contextlib import suppress

import pytest

from mesh.protocol.commands import MemoryPut, Success
from mesh.protocol.events import GossipReceived, MessageReceived, PeerUp, StreamOffence
from mesh.protocol.topics import state_topic
from tests.support.cases import in_soak
from tests.support.small_swarms import SimFederation, formed
from wire import cbor
from wire.errors import Offence, RemoteError
from wire.frame import pack_message
from wire.ids import PeerId, peer_id_of
from wire.keys import SigningKey
from wire.rng import Rng
from wire.time import SECOND
from wire.types import Channel, MessageType

STRANGER = peer_id_of(SigningKey(b"s" * 32).public)
PAYLOADS = (b"", b"\x80", b"\xf6", b"\x00", cbor.encode([1, b"x" * 32, "text", None, [], True]), b"\xff" * 64)


def sim_with_stranger() -> SimFederation:
    sim = formed("alpha", "beta")
    sim.world.deliver(sim["alpha"], PeerUp(peer=STRANGER, address="/ip4/10.0.9.9/tcp/1", inbound=True))
    return sim


def still_works(sim: SimFederation) -> None:
    outcome = sim.world.ask(sim["alpha"], MemoryPut(key="alive", value=b"1"))
    assert isinstance(outcome, Success), outcome
    sim.world.heal()
    sim.world.run_until(sim.equal, 60 * SECOND)


@pytest.mark.matrix
@pytest.mark.parametrize("kind", list(MessageType), ids=lambda kind: kind.name)
def test_the_node_survives_garbage_of_every_type_on_every_channel(kind: MessageType) -> None:
    sim = sim_with_stranger()
    topic = state_topic(sim.node("alpha").context.federation)
    messages = [pack_message(kind, payload) for payload in PAYLOADS]
    for peer in (STRANGER, sim["beta"].peer):
        for channel in (Channel.MESH, Channel.PRIORITY, Channel.SYNC, Channel.JOIN):
            for message in messages:
                sim.world.deliver(sim["alpha"], MessageReceived(peer=peer, channel=channel, message=message))
        for message in messages:
            with suppress(RemoteError):
                sim.node("alpha").check_gossip(peer, topic, message)
            sim.world.deliver(sim["alpha"], GossipReceived(forwarder=peer, topic=topic, message=message))
    still_works(sim)


@pytest.mark.matrix
@pytest.mark.parametrize("seed", [*range(2), *in_soak(*range(2, 20))])
def test_the_node_survives_mutated_real_messages(seed: int) -> None:
    sim = sim_with_stranger()
    rng = Rng(seed)
    taken: list[tuple[Channel, bytes]] = []
    sim.world.tamper = lambda host, peer, send: taken.append((send.channel, send.message)) or send.message  # type: ignore[func-returns-value]
    sim.world.ask(sim["beta"], MemoryPut(key="k", value=b"[1, 2, 3]"))
    sim.world.run(3 * SECOND)
    sim.world.tamper = None
    for channel, message in taken[:60]:
        mutated = bytearray(message)
        for _ in range(1 + rng.randbelow(4)):
            mutated[rng.randbelow(len(mutated))] ^= 1 << rng.randbelow(8)
        for peer in (STRANGER, sim["beta"].peer):
            event = MessageReceived(peer=peer, channel=channel, message=bytes(mutated))
            sim.world.deliver(sim["alpha"], event)
    still_works(sim)


def test_a_silent_non_member_is_disconnected() -> None:
    sim = sim_with_stranger()
    sim.world.run(15 * SECOND)
    assert PeerId(STRANGER) not in {link.peer for link in sim.node("alpha").context.links.all() if link.swarm}


def test_offences_of_the_stream_layer_add_up_to_a_ban() -> None:
    sim = sim_with_stranger()
    for _ in range(20):
        sim.world.deliver(
            sim["alpha"], StreamOffence(peer=STRANGER, offence=Offence.OVERSIZE, detail="a frame of 5 MiB")
        )
    node = sim.node("alpha")
    assert node.context.counters["offence_oversize"] == 20
    assert node.context.scores.banned(STRANGER, sim.world.now)
    still_works(sim)


def test_an_unknown_type_is_counted_and_ignored() -> None:
    sim = sim_with_stranger()
    before = sim.node("alpha").context.scores.score(sim["beta"].peer, sim.world.now)
    sim.world.hear(sim["alpha"], sim["beta"], Channel.MESH, pack_message(999, b"later"))
    node = sim.node("alpha")
    assert node.context.counters["unknown_messages"] == 1
    assert node.context.scores.score(sim["beta"].peer, sim.world.now) == before
