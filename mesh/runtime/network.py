"""The network of a node: links, lanes, gossip and dials over a hardened libp2p host.

    async with open_network(config, node_seed, validate) as network:
        network.dial(peer, ("/ip4/192.0.2.1/tcp/4150",))
        event = await network.receive()           # PeerUp, MessageReceived, GossipReceived, DialFailed, …

The methods that send are synchronous, return immediately, and never fail because of the peer. A message that
cannot be sent is dropped or closes the link, depending on the policy of its lane (send queue), and the node is
notified by an event. Strict limits apply to every peer until the node trusts it.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import math
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import trio
from libp2p.custom_types import TProtocol
from libp2p.peer.id import ID
from multiaddr import Multiaddr

from mesh.protocol.events import (
    AddressesChanged,
    DialFailed,
    GossipReceived,
    NetworkEvent,
    Notice,
    PeerDown,
    PeerFound,
    PeerUp,
    StreamOffence,
)
from mesh.protocol.peers.relaying import carrier_of
from mesh.runtime import clock
from mesh.runtime.dial_back import DialBack
from mesh.runtime.dial_queue import DialQueue
from mesh.runtime.dialling import (
    STAGGER_S,
    dial_cause,
    first,
    overlapping,
    resolved,
    who_answers,
)
from mesh.runtime.hardening.short_path import offering
from mesh.runtime.hardening.yamux import prioritize_stream
from mesh.runtime.host import Host, open_host
from mesh.runtime.inbox import Inbox
from mesh.runtime.interfaces import InterfaceWatch, announced_addresses, is_gone, is_wildcard, routed
from mesh.runtime.lanes import Lane, has_block
from mesh.runtime.names import Hosts
from mesh.runtime.notifee import Notifee, moved, remote_address
from mesh.runtime.reader import Bucket, Reader
from mesh.runtime.relay import Relay
from mesh.runtime.relay_client import RelayClient
from mesh.runtime.seed_hosts import SeedHosts
from wire.errors import Offence, RemoteError
from wire.ids import PeerId
from wire.types import Channel
from zenmesh import results

LANES = (Channel.PRIORITY, Channel.MESH, Channel.SYNC, Channel.BULK, Channel.JOIN)
HEAD_START_S = 2.0  # direct addresses are dialled this long before relayed ones
YIELD_S = 1.0  # the node with the higher peer ID waits this long before trying relayed addresses
FLUSH_S = 0.5  # the longest wait for queued messages before a link is closed
LINGER_S = 0.1  # time for the peer to read the last messages before a link is closed
REPLACE_S = 3.0  # a second connection replaces a link older than this; on a newer link, it is a simultaneous dial
MOVED_S = 0.5  # like REPLACE_S, for a peer that connects from a new address
MAX_JOINS = 8  # maximum concurrent join streams
STREAMS_PER_LANE = {**dict.fromkeys(LANES, 4), Channel.JOIN: 1}  # several, because streams overlap during a restart

Validate = Callable[[PeerId, str, bytes], bool]

_LOGGER = logging.getLogger("zenmesh.network")


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkConfig:
    """Network settings: listen multiaddrs (without /p2p/), optional addresses to announce, and link limits."""

    listen: tuple[str, ...]
    announce: tuple[str, ...] = ()
    max_links: int = 256
    max_strangers: int = 16


@dataclass(slots=True)
class _Link:
    """The link to a peer that has at least one open connection. `muxed` is its first connection."""

    muxed: Any = None
    address: str = ""  # the remote address
    since: float = field(default_factory=trio.current_time)

    lanes: dict[tuple[Channel, bool], Lane] = field(default_factory=dict)  # by channel and `has_block`
    scopes: list[trio.CancelScope] = field(default_factory=list)  # cancel scopes of its writer tasks
    bucket: Bucket = field(default_factory=Bucket)
    inbound: Counter[Channel] = field(default_factory=Counter)
    leaving: bool = False
    reason: str = "the connection was closed"

    @property
    def carried(self) -> bool:
        return carrier_of(self.address) is not None


@contextlib.asynccontextmanager
async def open_network(config: NetworkConfig, node_seed: bytes, validate: Validate) -> AsyncIterator[Libp2pNetwork]:
    """Run the network for the duration of the block.

    `validate(forwarder, topic, message)` decides whether a gossip message is forwarded. Raises ConfigError if the
    node cannot listen on an address, or Busy if that failure is temporary.
    """
    stats: Counter[str] = Counter()
    async with open_host(config.listen, node_seed, config.max_links, stats, config.announce) as host:
        async with trio.open_nursery() as nursery:
            network = Libp2pNetwork(config, host, stats, validate, nursery)
            nursery.start_soon(network.watch_addresses)
            try:
                yield network
            finally:
                nursery.cancel_scope.cancel()
                network.interfaces.close()


class Libp2pNetwork:
    """The network that the node loop drives."""

    def __init__(
        self, config: NetworkConfig, host: Host, stats: Counter[str], validate: Validate, nursery: trio.Nursery
    ) -> None:
        self.stats = stats
        self.peer_id = PeerId(str(host.libp2p.get_id()))
        self._config = config
        self._host = host
        self._validate = validate
        self._nursery = nursery
        self._inbox = Inbox()
        self._hosts = Hosts()
        self._links: dict[PeerId, _Link] = {}
        self._trust = host.pubsub.trust
        self._asking: dict[PeerId, None] = {}  # the peers with a relayed dial in progress
        self._dials = DialQueue(lambda: len(self._links))
        self._joins = 0
        self._corked: dict[Lane, None] | None = None  # within `corked`, the lanes that got messages
        self._topics: dict[str, None] = {}
        self._mapped: tuple[str, ...] = ()
        self.interfaces = InterfaceWatch()
        self.addresses = self._dialable()
        self._inbox.post("", AddressesChanged(addresses=self.addresses))
        for channel in LANES:
            host.libp2p.set_stream_handler(TProtocol(channel.value), self._handler(channel))
        self.relays = RelayClient(
            host.libp2p, self._connect, lambda changed: self._inbox.post("", Notice(body=changed)), nursery
        )
        self._relay = Relay(host.libp2p, self._near, nursery, stats, self._carries)
        self._dial_back = DialBack(host.libp2p, self._near, stats)
        host.network.register_notifee(Notifee(self))
        host.pubsub.on_flood = functools.partial(
            self._blame, offence=Offence.FLOOD, detail="gossip rate limit exceeded"
        )

    # receiving

    async def receive(self) -> NetworkEvent:
        """Wait for the next event and return it. Peers are served round-robin."""
        return await self._inbox.get()

    def deliver_directly(self, take: Callable[[NetworkEvent], bool]) -> None:
        """Offer events directly to `take` while the inbox is empty. Declined events are queued for `receive`."""
        self._inbox.take = take

    def _handler(self, channel: Channel) -> Callable[[Any], Any]:
        async def handle(stream: Any) -> None:
            peer = PeerId(str(stream.muxed_conn.peer_id))
            if self.is_relay(peer, stream.muxed_conn):
                await stream.reset()
                return
            link = self._links.get(peer)
            if link is None or self._lacks(peer, remote_address(None, stream.muxed_conn)):
                link = self.link_up(peer, stream.muxed_conn, None)
            crowded = channel is Channel.JOIN and self._joins >= MAX_JOINS
            if crowded or link.inbound[channel] >= STREAMS_PER_LANE[channel]:
                self.stats["streams_refused"] += 1
                await stream.reset()
                return
            link.inbound[channel] += 1
            self._joins += channel is Channel.JOIN
            try:
                trusted, linked = (lambda: peer in self._trust), (lambda: self._links.get(peer) is link)
                reader = Reader(peer, channel, self._inbox, self.stats, trusted, linked)
                with offering(stream, functools.partial(reader.take_now, bucket=link.bucket)):
                    await reader.run(stream, link.bucket)
            finally:
                link.inbound[channel] -= 1
                self._joins -= channel is Channel.JOIN

        return handle

    # sending

    def send(self, peer: PeerId, channel: Channel, message: bytes) -> None:
        """Queue a message for `peer`.

        If there is no link to `peer`, the message is dropped without an error. The node learns of a lost link from
        the `PeerDown` event.
        """
        link = self._links.get(peer)
        if link is None:
            self.stats["dropped_unlinked"] += 1
            return
        blocks = has_block(channel, message)
        lane = link.lanes.get((channel, blocks))
        if lane is None:
            lane = link.lanes[channel, blocks] = Lane(channel, self.stats, blocks)
            self._nursery.start_soon(self._run_lane, peer, link, channel, lane)
        if self._corked is not None:
            self._corked[lane] = None
        if not lane.put(message, corked=self._corked is not None):
            self._break(peer, link, f"the peer is not reading the data it requested on {channel}")

    @contextlib.contextmanager
    def corked(self) -> Iterator[None]:
        """Buffer messages sent in the block, then write one frame per queue on exit. The block must not await."""
        lanes: dict[Lane, None] = {}
        self._corked = lanes
        try:
            yield
        finally:
            self._corked = None
            for lane in lanes:
                lane.uncork()

    async def _run_lane(self, peer: PeerId, link: _Link, channel: Channel, lane: Lane) -> None:
        target = ID.from_base58(peer)

        async def open_stream() -> Any:
            stream = await self._host.libp2p.new_stream(target, [TProtocol(channel.value)])
            if channel is Channel.PRIORITY and not lane.blocks:
                prioritize_stream(stream)
            return stream

        scope = trio.CancelScope()
        link.scopes.append(scope)
        with scope:
            try:
                await lane.run(open_stream)
            except Exception as error:
                _LOGGER.debug("channel %s to %s closed: %r", channel, peer, error)
                if self._links.get(peer) is link:
                    self._break(peer, link, f"{channel} failed: {type(error).__name__}")

    def publish(self, topic: str, message: bytes) -> None:
        """Publish a gossip message on `topic`. Delivery is best effort."""
        self._nursery.start_soon(self._publish, topic, message)

    async def _publish(self, topic: str, message: bytes) -> None:
        try:
            await self._host.pubsub.publish(topic, message)
            self.stats["gossip_published"] += 1
        except Exception:
            self.stats["gossip_failed"] += 1
            _LOGGER.debug("publishing failed", exc_info=True)

    def subscribe(self, topic: str) -> None:
        """Subscribe to a gossip topic for the life of the process."""
        if topic not in self._topics:
            self._topics[topic] = None
            self._host.pubsub.set_topic_validator(topic, self._valid(topic), is_async_validator=False)
            self._nursery.start_soon(self._subscription, topic)

    def _valid(self, topic: str) -> Callable[[Any, Any], bool]:
        def valid(forwarder: Any, message: Any) -> bool:
            try:
                if ID(message.from_id) == self._host.libp2p.get_id():
                    return True
                return self._validate(PeerId(str(forwarder)), topic, message.data)
            except RemoteError as error:
                self._blame(forwarder, error.offence, f"gossip: {error.detail}")
                return False
            except Exception:
                self.stats["gossip_malformed"] += 1
                return False

        return valid

    def _blame(self, forwarder: Any, offence: Offence, detail: str) -> None:
        peer = PeerId(str(forwarder))
        self._inbox.offer(peer, StreamOffence(peer=peer, offence=offence, detail=detail))

    async def _subscription(self, topic: str) -> None:
        subscription = await self._host.pubsub.subscribe(topic)
        while True:
            message = await subscription.get()
            author = PeerId(str(ID(message.from_id)))
            if author == self.peer_id:
                continue
            source = author if author in self._links else "others"  # anybody can make up authors
            event = GossipReceived(forwarder=author, topic=topic, message=message.data)
            taken = self._inbox.offer(f"gossip of {source}", event)
            self.stats["gossip_received" if taken else "dropped_gossip"] += (
                1  # gossip may be lost; the node repairs it
            )

    # links

    def is_relay(self, peer: PeerId, muxed: Any) -> bool:
        """Return True if this connection leads to a relay server, rather than to another node."""
        return peer in self.relays and bool(muxed.is_initiator)

    def link_up(self, peer: PeerId, muxed: Any, connection: Any) -> _Link:
        """Return the link that a new connection to `peer` belongs to.

        A new link is created if the peer has no link, or if this connection replaces the existing link.
        """
        link = self._links.get(peer)
        address = remote_address(connection, muxed)
        if link is not None:
            better = link.carried and carrier_of(address) is None
            young = trio.current_time() < link.since + (MOVED_S if moved(link.address, address) else REPLACE_S)
            if muxed is link.muxed or (not better and young and not link.leaving):
                return link
            why = "a direct connection replaced the relayed one" if better else "the peer reconnected"
            self._replace(peer, link, muxed, why)
        link = self._links[peer] = _Link(muxed, address)
        self._inbox.post(peer, PeerUp(peer=peer, address=address, inbound=not muxed.is_initiator))
        self._limit_non_members()
        return link

    def _replace(self, peer: PeerId, link: _Link, muxed: Any, reason: str) -> None:
        """Drop a link that has been replaced. The old link's connections are closed, and its queued messages lost."""
        self._drop(peer, link, reason)
        self.stats["links_replaced"] += 1
        for connection in self._host.network.get_connections(ID.from_base58(peer)):
            if connection.muxed_conn is not muxed:
                self._nursery.start_soon(_close_quietly, connection)

    def _limit_non_members(self) -> None:
        """If too many non-members are connected, disconnect the non-member that has been connected longest.

        The oldest is chosen because a real member would have identified itself soon after connecting.
        """
        non_members = [peer for peer, link in self._links.items() if peer not in self._trust and not link.leaving]
        if len(non_members) > self._config.max_strangers:
            oldest = non_members[0]
            self.stats["strangers_refused"] += 1
            self._break(oldest, self._links[oldest], "too many non-members are connected")

    def link_down(self, peer: PeerId) -> None:
        """Handle a closed connection. If it was the peer's last one, drop the link and post `PeerDown`."""
        link = self._links.get(peer)
        if link is not None and not self._host.network.get_connections(ID.from_base58(peer)):
            self._drop(peer, link, link.reason)

    def _drop(self, peer: PeerId, link: _Link, reason: str) -> None:
        del self._links[peer]
        self._trust.withdraw(peer)
        for scope in link.scopes:
            scope.cancel()
        self._inbox.post(peer, PeerDown(peer=peer, reason=reason))

    def set_trusted(self, peer: PeerId, trusted: bool) -> None:
        """Set whether `peer` is trusted, and therefore exempt from the limits on non-members.

        Trust lasts only until the link to `peer` goes down.
        """
        if trusted and peer in self._links:
            self._trust.give(peer)
        elif not trusted:
            self._trust.withdraw(peer)

    def disconnect(self, peer: PeerId, reason: str) -> None:
        """Close every connection to `peer`, after sending the messages that are queued for it."""
        link = self._links.get(peer)
        if link is not None:
            link.reason = reason
            self._nursery.start_soon(self._close_politely, peer, link)

    def _break(self, peer: PeerId, link: _Link, reason: str) -> None:
        if link.leaving:
            return  # keep the first reason: closing the link also fails its streams
        link.reason, link.leaving = reason, True
        self._nursery.start_soon(self._close, peer, link)

    async def _close_politely(self, peer: PeerId, link: _Link) -> None:
        """Flush the link's outbound queues, then close the link.

        A link that has no outbound queues is closed immediately. It has nothing to flush, and waiting would only give
        a non-member more time to send data.
        """
        if link.lanes:
            with trio.move_on_after(FLUSH_S):
                for channel in (Channel.PRIORITY, Channel.JOIN, Channel.MESH):
                    lane = link.lanes.get((channel, False))
                    if lane is not None:
                        await lane.drained()
                await trio.sleep(LINGER_S)
        await self._close(peer, link)

    async def _close(self, peer: PeerId, link: _Link) -> None:
        """Close the connections of `link` one by one. Connections that the peer opens meanwhile form a new link.

        libp2p's `close_peer` is not used, because it would lose track of those new connections without closing them.
        """
        link.leaving = True
        if self._links.get(peer) is link:
            for connection in self._host.network.get_connections(ID.from_base58(peer)):
                with contextlib.suppress(Exception):
                    await connection.close()
        if self._links.get(peer) is link:
            self.link_down(peer)

    # dialling

    def dial(self, peer: PeerId, addresses: tuple[str, ...]) -> None:
        """Dial a peer's direct addresses until one connects. Its relayed addresses are dialled after a delay."""
        direct = [address for address in addresses if carrier_of(address) is None]
        relayed = [address for address in addresses if address not in direct]
        if direct:
            self._nursery.start_soon(self._dials.run, peer, functools.partial(self._try, peer, direct, STAGGER_S))
        if relayed and peer not in self._asking:
            wait = HEAD_START_S if direct and addresses[0] == direct[0] else 0.0
            self._asking[peer] = None
            self._nursery.start_soon(self._ask, peer, relayed, wait)

    async def find_seeds(self, hosts: tuple[str, ...], is_member: Callable[[], bool]) -> None:
        """Probe the seed `hosts` until cancelled, and report the peers that are listening there."""
        await SeedHosts(hosts, self.peer_id, self._connect, functools.partial(self._inbox.post, "")).run(is_member)

    async def _ask(self, peer: PeerId, relayed: list[str], wait: float) -> None:
        await trio.sleep(wait + YIELD_S * (self.peer_id > peer))  # so that both ends do not dial simultaneously
        await self._dials.run((peer, "carried"), functools.partial(self._try, peer, relayed, math.inf))
        del self._asking[peer]

    async def _try(self, peer: PeerId, addresses: list[str], pause: float, timeout_s: float) -> bool:
        """Dial `addresses` until one connects, and report each failure.

        Each failure is posted as a `DialFailed` event. The event's `final` flag is set only on the last failure, and
        only if that address is direct rather than relayed.
        """
        failures = 0

        async def attempt(address: str) -> bool:
            nonlocal failures
            if not self._lacks(peer, address):
                return True
            try:
                with trio.fail_after(timeout_s):
                    await self._connect(peer, address)
            except Exception as error:
                if not self._lacks(peer, address):
                    return True
                failures += 1
                final = failures == len(addresses) and carrier_of(address) is None
                cause = dial_cause(error, timeout_s)
                other = who_answers(error)
                if other is not None and other != self.peer_id:
                    self._inbox.post(other, PeerFound(source="dial", peer=other, addresses=(address,)))
                self._inbox.post(peer, DialFailed(peer=peer, address=address, cause=cause, final=final))
                return False
            return True

        return await overlapping([functools.partial(attempt, address) for address in addresses], pause)

    async def _connect(self, peer: PeerId, address: str) -> None:
        """Connect to `peer` at a direct or relayed `address`. Raises the library's errors."""
        carrier = carrier_of(address)
        if carrier is not None:
            await self._relay.connect(carrier, peer)
            return
        swarm, target = self._host.network, ID.from_base58(peer)
        places = await resolved(address, self._hosts)
        await first(places, lambda place: swarm._dial_addr_single_attempt(Multiaddr(place), target))

    def _lacks(self, peer: PeerId, address: str) -> bool:
        """Return True if dialling `peer` at `address` would be useful.

        That is the case if there is no link to `peer`, or if the link is relayed and `address` is direct.
        """
        link = self._links.get(peer)
        return link is None or (link.carried and carrier_of(address) is None)

    def _near(self, peer: PeerId) -> bool:
        """Return True if `peer` is a member with a direct link."""
        link = self._links.get(peer)
        return link is not None and not link.carried and peer in self._trust

    def _carries(self, peer: PeerId) -> bool:
        """Return True if `peer` can relay this node's connections.

        It must be either a directly connected member, or a relay server that has admitted this node.
        """
        return self._near(peer) or self.relays.admits(peer)

    async def check_reach(self) -> list[results.DialBack]:
        """Ask relays and members to dial this node back. Return one result per peer that responded."""
        direct = {peer: link.address for peer, link in self._links.items() if self._near(peer)}
        ports = [int(address.split("/")[4]) for address in (*self.addresses, *self.listening())]
        relays = {relay.peer: relay.address for relay in self.relays.connected()}
        return await self._dial_back.ask(relays | direct, ports)

    # addresses

    async def watch_addresses(self) -> None:
        """Tell the node when this machine's addresses change."""
        seen: object = None
        while True:
            await trio.sleep(clock.until_next_second())
            before, seen = seen, self.interfaces.poll()
            if seen == before:
                continue
            if await self._host.tcp.close_stranded():
                self.stats["links_stranded"] += 1
            self._update_addresses()

    def set_mapped(self, addresses: tuple[str, ...]) -> None:
        """Set the external addresses that a router forwards to this node."""
        self._mapped = addresses
        self._update_addresses()

    def _update_addresses(self) -> None:
        addresses = self._dialable()
        if addresses != self.addresses:
            self.addresses = addresses
            self.relays.retry()
            self._inbox.post("", AddressesChanged(addresses=addresses))

    def _dialable(self) -> tuple[str, ...]:
        return self._config.announce or (
            *self._mapped,
            *announced_addresses(self.listening(), self.interfaces.addresses(), routed()),
        )

    def listening(self) -> list[str]:
        """Return the bound listen addresses, omitting any that this machine has lost, such as after a DHCP change."""
        addresses = [str(address) for address in self._host.libp2p.get_transport_addrs()]
        return [address for address in addresses if not is_gone((address.split("/")[2], 0))]

    def open_everywhere(self) -> tuple[str, ...]:
        """Return the wildcard listen addresses.

        These are advertised on the LAN even if the node announces an external address. LAN peers often cannot reach
        the external address, because few home routers support hairpin NAT.
        """
        return tuple(filter(is_wildcard, self.listening()))


async def _close_quietly(connection: Any) -> None:
    with trio.move_on_after(FLUSH_S), contextlib.suppress(Exception):
        await connection.close()
