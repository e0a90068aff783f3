"""A peer that forwards forged or excessive gossip is reported and throttled."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio
import trio.testing

from mesh.protocol.events import GossipReceived, StreamOffence
from mesh.runtime.hardening import pubsub
from tests.support.agents import eventually
from tests.support.bare_libp2p import within
from tests.support.endpoint import TOPIC, Endpoint, open_station, serving
from tests.support.hostile import Attacker, connected_attacker, control, field, signed_by
from wire.errors import BadSignature, Offence
from wire.ids import PeerId

PATIENCE_S = 60


async def join_topic(victim: Endpoint, attacker: Attacker) -> PeerId:
    """Make the attacker a trusted peer in the victim's gossip mesh. Return its peer id."""
    peer = PeerId(str(attacker.bare.peer))
    victim.network.set_trusted(peer, True)
    await attacker.bare.pubsub.subscribe(TOPIC)
    await attacker.bare.pubsub.wait_for_mesh(attacker.victim, TOPIC)
    return peer


async def test_forged_gossip_is_an_offence_of_the_forwarder() -> None:
    def check(forwarder: PeerId, topic: str, message: bytes) -> bool:
        if message == b"forged":
            raise BadSignature("by somebody else")
        return True

    with within(PATIENCE_S):
        async with open_station(1, check=check) as victim, serving(victim.address):
            async with connected_attacker(victim.address, TOPIC) as attacker:
                peer = await join_topic(victim, attacker)
                await attacker.bare.pubsub.publish(TOPIC, b"forged")
                await victim.until(StreamOffence, peer=peer, offence=Offence.SIGNATURE)
                assert not [event for event in victim.events if getattr(event, "message", b"") == b"forged"]


@pytest.mark.matrix
@pytest.mark.parametrize("signature_s", [0.0, 0.02], ids=["fast node", "slow node"])
async def test_gossip_flood_is_dropped_throttled_and_penalised(monkeypatch: pytest.MonkeyPatch, signature_s) -> None:
    checked, check, now = [], pubsub.pubsub.signature_validator, trio.current_time
    clock = SimpleNamespace(current_time=lambda: now() + signature_s * len(checked), sleep=trio.sleep)
    monkeypatch.setattr(pubsub.pubsub, "signature_validator", lambda message: checked.append(1) or check(message))
    monkeypatch.setattr(pubsub, "trio", clock)
    monkeypatch.setattr(pubsub, "BURST", 50)
    monkeypatch.setattr(pubsub, "MESSAGES_S", 50)
    with within(PATIENCE_S):
        async with open_station(1) as victim, connected_attacker(victim.address, TOPIC) as attacker:
            peer = await join_topic(victim, attacker)
            many = b"".join(signed_by(number, TOPIC) for number in range(200))
            await attacker.send_rpc(many, b"")
            await victim.until(StreamOffence, peer=peer, offence=Offence.FLOOD)
            heard = [event for event in victim.events if isinstance(event, GossipReceived)]
            assert len(heard) <= 60
            assert victim.network.stats["dropped_gossip"] >= 140


@pytest.mark.long
async def test_all_gossip_within_the_limits_is_delivered() -> None:
    with within(PATIENCE_S):
        async with open_station(1) as victim, connected_attacker(victim.address, TOPIC) as attacker:
            await join_topic(victim, attacker)
            await attacker.send_rpc(b"".join(signed_by(number, TOPIC) for number in range(200)))
            await eventually(lambda: sum(isinstance(event, GossipReceived) for event in victim.events) >= 200)


def calls_of(monkeypatch, owner, name):
    calls = []

    async def note(_, *arguments):
        calls.append(arguments)

    monkeypatch.setattr(owner, name, note)
    return calls


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("rpc", "owner", "handler", "most"),
    [
        (field(2, field(4, TOPIC.encode())) * 1000, pubsub.MeshPubsub, "push_msg", pubsub.BURST),
        (control(3, field(1, b"x")) * 1000, pubsub.MeshGossipSub, "handle_graft", 0),
        (control(1, field(2, b"x") * 100_000), pubsub.MeshGossipSub, "handle_ihave", 0),
    ],
    ids=["messages", "grafts", "ids"],
)
async def test_one_rpc_causes_bounded_work(monkeypatch, rpc, owner, handler, most) -> None:
    calls = calls_of(monkeypatch, owner, handler)
    with within(PATIENCE_S):
        async with open_station(1) as victim, connected_attacker(victim.address, TOPIC) as attacker:
            victim.network.set_trusted(peer := PeerId(str(attacker.bare.peer)), True)
            await attacker.send_rpc(rpc)
            await victim.until(StreamOffence, peer=peer, offence=Offence.FLOOD)
            await trio.testing.wait_all_tasks_blocked()
            assert most // 2 <= len(calls) <= most


async def test_a_message_cannot_be_requested_twice_in_one_rpc(monkeypatch) -> None:
    calls = calls_of(monkeypatch, pubsub.MeshGossipSub, "handle_iwant")
    with within(PATIENCE_S):
        async with open_station(1) as victim, connected_attacker(victim.address, TOPIC) as attacker:
            await join_topic(victim, attacker)
            await attacker.send_rpc(control(2, field(1, b"aa") * 50), control(2, field(1, b"aa") + field(1, b"bb")))
            await eventually(lambda: calls)
            assert [len(iwant.messageIDs) for iwant, _ in calls] == [2]
