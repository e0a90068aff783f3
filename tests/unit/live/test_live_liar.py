"""The liar of live federations corrupts outgoing messages and gossip, but not incoming ones."""

from __future__ import annotations

from dataclasses import dataclass, field

import trio

from chaos.live.liar import CorruptingNetwork
from mesh.protocol.events import NetworkEvent, PeerDown
from wire.ids import PeerId
from wire.rng import Rng
from wire.types import Channel

MESSAGES = [bytes([0, 1]) + b"message %d" % number for number in range(200)]
PEER = PeerId("12D3")
HEARD = PeerDown(peer=PEER, reason="gone")


@dataclass
class Wire:
    """A network that records what it is asked to send."""

    sent: list[bytes] = field(default_factory=list)
    published: list[bytes] = field(default_factory=list)
    told: list[tuple[object, ...]] = field(default_factory=list)

    async def receive(self) -> NetworkEvent:
        return HEARD

    def send(self, peer: PeerId, channel: Channel, message: bytes) -> None:
        self.sent.append(message)

    def publish(self, topic: str, message: bytes) -> None:
        self.published.append(message)

    def subscribe(self, topic: str) -> None:
        self.told.append((topic,))

    def dial(self, peer: PeerId, addresses: tuple[str, ...]) -> None:
        self.told.append((peer, addresses))

    def disconnect(self, peer: PeerId, reason: str) -> None:
        self.told.append((peer, reason))

    def set_trusted(self, peer: PeerId, trusted: bool) -> None:
        self.told.append((peer, trusted))


def said(rate: float) -> Wire:
    wire = Wire()
    tongue = CorruptingNetwork(wire, Rng(1), rate)
    for message in MESSAGES:
        tongue.send(PEER, Channel.MESH, message)
        tongue.publish("topic", message)
    return wire


def test_liar_corrupts_some_messages_and_leaves_most_intact() -> None:
    wire = said(0.3)
    for words in (wire.sent, wire.published):
        assert len(MESSAGES) / 2 < len(set(words) & set(MESSAGES)) < len(MESSAGES)
        assert set(words) - set(MESSAGES)


def test_zero_rate_corrupts_nothing() -> None:
    wire = said(0.0)
    assert (wire.sent, wire.published) == (MESSAGES, MESSAGES)


def test_other_traffic_passes_unchanged() -> None:
    wire = Wire()
    tongue = CorruptingNetwork(wire, Rng(1))
    tongue.subscribe("topic")
    tongue.dial(PEER, ("here",))
    tongue.disconnect(PEER, "bye")
    tongue.set_trusted(PEER, True)
    assert wire.told == [("topic",), (PEER, ("here",)), (PEER, "bye"), (PEER, True)]
    assert trio.run(tongue.receive) is HEARD
