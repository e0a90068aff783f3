"""A node's network layer without the node, used as peer and as target in tests of libp2p.

An endpoint echoes every channel and gossip message with the prefix `ECHO`. So one round trip from an honest endpoint
shows that the other one accepts, reads, writes, and forwards gossip.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Container
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from itertools import count
from typing import Any

import trio
from libp2p.abc import IHost, INetConn
from libp2p.peer.id import ID
from libp2p.pubsub.pubsub import Pubsub

from mesh.protocol.events import DialFailed, GossipReceived, MessageReceived, NetworkEvent, PeerUp
from mesh.runtime.network import Libp2pNetwork, NetworkConfig, open_network
from wire.frame import pack_message
from wire.ids import PeerId, peer_id_of
from wire.keys import SigningKey
from wire.types import Channel, MessageType

TOPIC = "topic"
ECHO = b"echo of "
LOOPBACK = ("/ip4/127.0.0.1/tcp/0",)
REPUBLISH_S = 0.2
HONEST_SEEDS = (200, 201)


def peers(*seeds: int) -> frozenset[PeerId]:
    """The peer ids of the endpoints or attackers with these seeds."""
    return frozenset(peer_id_of(SigningKey(bytes([seed]) * 32).public) for seed in seeds)


HONEST = peers(1, 2, *HONEST_SEEDS)
EVERYBODY = peers(*range(256))  # trust these to treat attackers as faulty members

Check = Callable[[PeerId, str, bytes], bool]


@dataclass(slots=True)
class Endpoint:
    """A running network layer, with all events that it has reported."""

    network: Libp2pNetwork
    trusts: Container[PeerId] = HONEST
    events: list[NetworkEvent] = field(default_factory=list)
    _news: trio.Event = field(default_factory=trio.Event)
    _numbers: Any = field(default_factory=count)

    @property
    def peer(self) -> PeerId:
        return self.network.peer_id

    @property
    def address(self) -> str:
        """The listening address, with the peer id."""
        return f"{self.network.addresses[0]}/p2p/{self.peer}"

    @property
    def host(self) -> IHost:
        """The underlying libp2p host."""
        return self.network._host.libp2p

    @property
    def gossip(self) -> Pubsub:
        """The underlying gossip service."""
        return self.network._host.pubsub

    def links(self, peer: PeerId | None = None) -> list[INetConn]:
        """Return the open connections, or only those to `peer`."""
        return self.host.get_network().get_connections(peer and ID.from_base58(peer))

    async def until(self, kind: Any, **wanted: object) -> Any:
        """Wait for an event of `kind` with these fields. An earlier event also counts."""
        seen = 0
        while True:
            for event in self.events[seen:]:
                if isinstance(event, kind) and all(getattr(event, name) == value for name, value in wanted.items()):
                    return event
            seen = len(self.events)
            await self._news.wait()

    async def pump(self) -> None:
        """Collect events and echo what arrives, for ever."""
        while True:
            event = await self.network.receive()
            self.events.append(event)
            self._news.set()
            self._news = trio.Event()
            match event:
                case PeerUp(peer=peer) if peer in self.trusts:
                    self.network.set_trusted(peer, True)
                case MessageReceived(message=message) if ECHO not in message:
                    self.network.send(event.peer, event.channel, pack_message(MessageType.HELLO, ECHO + message))
                case GossipReceived(message=message) if ECHO not in message and event.forwarder != self.peer:
                    self.network.publish(event.topic, ECHO + message)

    async def link(self, address: str) -> PeerId:
        """Dial a multiaddr that ends in /p2p/… until it connects."""
        place, _, peer = address.rpartition("/p2p/")
        while not self.links(PeerId(peer)):
            self.network.dial(PeerId(peer), (place,))
            if isinstance(await self.until(PeerUp | DialFailed, peer=peer), DialFailed):
                self.events.clear()
        return PeerId(peer)

    async def converse(self, peer: PeerId, channel: Channel = Channel.MESH) -> None:
        """Make one round trip on a channel, and one by gossip unless it is JOIN."""
        text = b"%d from %s" % (next(self._numbers), self.peer.encode())
        message = pack_message(MessageType.HELLO, text)
        self.network.send(peer, channel, message)
        await self.until(MessageReceived, peer=peer, message=pack_message(MessageType.HELLO, ECHO + message))
        heard = channel is Channel.JOIN
        while not heard:  # gossip is lossy, and the first messages may be early
            self.network.publish(TOPIC, text)
            with trio.move_on_after(REPUBLISH_S):
                await self.until(GossipReceived, topic=TOPIC, message=ECHO + text)
                heard = True


@asynccontextmanager
async def open_station(
    seed: int,
    *,
    deaf: bool = False,
    check: Check = lambda forwarder, topic, message: True,
    trusts: Container[PeerId] = HONEST,
    **settings: Any,
) -> AsyncIterator[Endpoint]:
    """Run an endpoint on loopback that subscribes to TOPIC. `settings` are fields of NetworkConfig.

    It trusts the peers in `trusts`. A deaf endpoint reads no events until the test runs its `pump`.
    """
    config = NetworkConfig(**{"listen": LOOPBACK, "announce": (), "max_links": 64, "max_strangers": 16} | settings)
    async with open_network(config, bytes([seed]) * 32, check) as network, trio.open_nursery() as nursery:
        endpoint = Endpoint(network, trusts)
        network.subscribe(TOPIC)
        if not deaf:
            nursery.start_soon(endpoint.pump)
        yield endpoint
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def serving(address: str) -> AsyncIterator[None]:
    """Check that the node at `address` serves an honest peer before and after the block, and a new peer after it."""
    regular_seed, newcomer_seed = HONEST_SEEDS
    async with open_station(regular_seed) as regular:
        victim = await regular.link(address)
        await regular.converse(victim)
        yield
        await regular.converse(victim)
        async with open_station(newcomer_seed) as newcomer:
            await newcomer.converse(await newcomer.link(address))
