"""Only members can fetch the chain. Repeated requests are rate-limited, and the last one is answered."""

from __future__ import annotations

import pytest

from consensus.admission import JoinRequest
from mesh.protocol.commands import Propose
from mesh.protocol.effects import Send
from mesh.protocol.events import MessageReceived, PeerUp
from mesh.protocol.messages import ChainBlocks, ChainRequest, StateSyncMode
from mesh.protocol.outbox import pack
from mesh.protocol.releases import SOFTWARE
from tests.support.governed import propose, result, sim_of, swarm_hex
from tests.support.small_swarms import SimFederation
from tests.support.small_world import Host
from wire import cbor
from wire.frame import unpack_message
from wire.ids import PeerId
from wire.time import SECOND
from wire.types import Channel, MessageType


def test_block_requests_are_rate_limited() -> None:
    sim = sim_of(4)
    beta, answers = sim["beta"], list[ChainBlocks]()

    def hear(host: Host, peer: PeerId, effect: Send) -> bytes:
        code, payload = unpack_message(effect.message)
        if host is beta and peer == sim["alpha"].peer and code == MessageType.CHAIN_BLOCKS:
            answers.append(cbor.decode_as(payload, ChainBlocks))
        return effect.message

    sim.world.tamper = hear
    link = sim.node("beta").context.links.get(sim["alpha"].peer)
    assert link is not None
    link.blocks.burst, link.blocks.rate = 64 * 1024, 16 * 1024
    for height in range(1, 500):
        asked = pack(MessageType.CHAIN_REQUEST, ChainRequest(from_height=1 + height % 2))
        sim.world.deliver(beta, MessageReceived(peer=sim["alpha"].peer, channel=Channel.MESH, message=asked))
    assert 4 <= len(answers) <= 17
    before = len(answers)
    sim.world.run(3 * SECOND)
    assert len(answers) == before + 1, "the last question is answered once there is room"


def decide_in_private(sim: SimFederation) -> None:
    command = Propose(subject="CUSTOM", action="buy", details={"company": "Hushed Ltd"}, deadline_s=20, wait=False)
    result(sim.world.ask(sim["alpha"], command))
    sim.world.run(2 * SECOND)


def exchange(sim: SimFederation, peer: PeerId, *messages: tuple[Channel, bytes]) -> bytes:
    """Connect `peer` to alpha, send the messages, request the chain, and return all that alpha sends."""
    events = [PeerUp(peer=peer, address="/ip4/10.0.0.99/tcp/4150", inbound=True)]
    for leaps in StateSyncMode:
        messages += ((Channel.MESH, pack(MessageType.CHAIN_REQUEST, ChainRequest(from_height=1, leaps=leaps))),)
    events += [MessageReceived(peer=peer, channel=channel, message=message) for channel, message in messages]
    effects = [effect for event in events for effect in sim.node("alpha").handle(event, sim.world.now)]
    return b"".join(effect.message for effect in effects if isinstance(effect, Send) and effect.peer == peer)


@pytest.mark.parametrize("claim", ["nothing", "no certificate", "its own certificate", "a member's certificate"])
def test_a_non_member_receives_neither_decisions_nor_addresses(claim: str) -> None:
    sim = sim_of(2)
    decide_in_private(sim)
    other = SimFederation("alpha", "beta", "eve").swarms["eve"]
    owner = {"its own certificate": other, "a member's certificate": sim.swarms["beta"]}.get(claim)
    request = JoinRequest(sim.federation, None, owner and owner.certify(sim.federation), None, 99, SOFTWARE)
    join = [] if claim == "nothing" else [(Channel.JOIN, pack(MessageType.JOIN_REQUEST, request))]
    received = exchange(sim, other.peer, *join)
    assert bool(received) == bool(join)
    assert b"Hushed" not in received
    assert sim["beta"].address.encode() + b"/p2p/" not in received
    assert b"Hushed" in exchange(sim, sim["beta"].peer)


@pytest.mark.long
def test_an_expelled_member_receives_its_expulsion_but_no_later_decision() -> None:
    sim = sim_of(4)
    swarm = swarm_hex(sim, "delta")
    sim.world.crash(sim["delta"])
    result(propose(sim, "alpha", "expel", swarm=swarm, reason="it lies"))
    decide_in_private(sim)
    received = exchange(sim, sim["delta"].peer)
    assert (b"it lies" in received, b"Hushed" in received) == (True, False)
