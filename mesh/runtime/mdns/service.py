"""The mDNS service: announces this node on the LAN, and reports the peers that it finds there.

Each socket has a reader task, one task sends, and one task runs the schedule. The scheduler polls the network
interfaces and the node's advertisement every second, sends queries (see `pace`) and due answers, and announces the
node at startup and after each change. A query lists the known answers. Answers are delayed by 20–120 ms to avoid
collisions with other hosts, and are sent at most once per second per interface (RFC 6762 §6). A goodbye is sent on
shutdown.

A query from a source port other than the mDNS port comes either from a simple resolver, which needs a unicast answer
(§6.7), or from rust-libp2p, which listens only to the multicast group. Such a query is therefore answered both ways.

js-libp2p does not announce itself. If a host sends a query but has never answered one, this node sends its own query
a second later, so that both sides soon know each other, whichever started first.

Each interface gets its own answer. Loopback addresses are announced only on the loopback interface, where nodes on
the same machine find each other. All other addresses are announced on every interface. An interface's own addresses
come first because, for example, a device on a laptop's Ethernet cable cannot reach the laptop's Wi-Fi address.
Link-local addresses are included if the interface has no others.

Incoming packets are untrusted, and are limited in size, number and rate. An answer only suggests an address, and the
handshake verifies the peer's identity.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from ipaddress import ip_address

import trio

from mesh.protocol.events import PeerFound
from mesh.runtime.interfaces import InterfaceAddress, announced_addresses, interface_addresses
from mesh.runtime.mdns import codec
from mesh.runtime.mdns.codec import Advertisement, Query
from mesh.runtime.mdns.dnsaddr import parse_address
from mesh.runtime.mdns.pace import JITTER_S, QueryPace, SilentHosts, SourceLimiter
from mesh.runtime.mdns.sockets import MDNS_PORT, Datagram, Link, LinkSocket, MulticastSocket, explain, links_of
from mesh.runtime.mdns.table import PeerTable, Source
from wire.errors import DecodeError
from wire.rng import Rng

POLL_S = 1.0
ANNOUNCE_GAP_S = 1.0  # between the two unsolicited announcements, RFC 6762 §8.3
MIN_ANSWER_GAP_S = 1.0  # §6: a record is multicast at most once a second
FRESH_S = codec.HOST_TTL_S / 4  # §5.4: after a multicast this recent, a unicast answer is enough
RATE_PER_S, BURST, MAX_SOURCES = 50.0, 100.0, 512
MAX_OUTGOING = 128
GOODBYE_S = 0.5
RETRY_S = 0.2  # after a socket error

_LABEL_ALPHABET = "abcdefghijklmnopqrstuvwxyz0123456789"
_LABEL_SIZE = 32


@dataclass(slots=True)
class MdnsStats:
    """Counters of mDNS packets and discovered peers since startup."""

    received: int = 0
    sent: int = 0
    malformed: int = 0
    refused: int = 0  # well-formed answers that name no usable peer
    limited: int = 0  # over a sender's rate
    off_link: int = 0  # unicast from outside the LAN
    failed: int = 0  # could not be sent or read
    found: int = 0


@dataclass(frozen=True, slots=True)
class _Outgoing:
    data: bytes
    link: Link
    to: tuple[str, int] | None = None


class Mdns:
    """A running mDNS service, created by `open_mdns`."""

    def __init__(
        self,
        advertisement: Callable[[], Advertisement | None],
        found: Callable[[PeerFound], None],
        rng: Rng,
        interfaces: Callable[[], tuple[InterfaceAddress, ...]],
        open_socket: Callable[[int, int], LinkSocket],
        port: int,
        cloned: Callable[[str], None] = lambda address: None,
    ) -> None:
        now = trio.current_time()
        self._advertisement = advertisement
        self._found = found
        self._cloned = cloned
        self._rng = rng.split("timing")
        self._interfaces = interfaces
        self._open_socket = open_socket
        self._port = port
        naming = rng.split("name")
        self._label = "".join(naming.choice(_LABEL_ALPHABET) for _ in range(_LABEL_SIZE))
        self._own_key = codec.key_of(self._label)
        self._own_names = frozenset((self._own_key, codec.host_of(self._label)))
        self._pace = QueryPace(rng.split("pace"), now)
        self._limiter = SourceLimiter(RATE_PER_S, BURST, MAX_SOURCES)
        self._table = PeerTable()
        self._sockets: dict[int, LinkSocket] = {}
        self._addresses: tuple[InterfaceAddress, ...] = ()
        self._links: tuple[Link, ...] = ()
        self._advertised: Advertisement | None = None
        self._announce_at: list[float] = []
        self._answer_at: dict[Link, float] = {}
        self._types_at: dict[Link, float] = {}
        self._multicast_at: dict[Link, float] = {}
        self._silent_hosts = SilentHosts()
        self._next_poll = now
        self._wake = trio.Event()
        self._outbox, self._outgoing = trio.open_memory_channel[_Outgoing](MAX_OUTGOING)
        self.stats = MdnsStats()
        self.problems: tuple[str, ...] = ()

    def refresh(self) -> None:
        """Check the interfaces and the advertisement now instead of at the next poll."""
        self._next_poll = trio.current_time()
        self._wake.set()

    def known(self) -> int:
        return len(self._table)

    async def run(self) -> None:
        """Serve until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._send)
            while True:
                now = trio.current_time()
                if now >= self._next_poll:
                    self._poll(now, nursery)
                self._speak(now)
                with trio.move_on_at(self._next_at()):
                    await self._wake.wait()
                self._wake = trio.Event()

    def _next_at(self) -> float:
        pending = [*self._announce_at, *self._answer_at.values(), *self._types_at.values()]
        return min(
            [self._next_poll, self._pace.next_at, self._silent_hosts.next_at(), self._table.worn_at(), *pending]
        )

    def _poll(self, now: float, nursery: trio.Nursery) -> None:
        """Check the interfaces and this node's advertisement, and schedule new announcements if either changed."""
        self._next_poll = now + POLL_S
        self._table.expire(now)
        for event in self._table.reminders(now):
            self._found(event)
        addresses = self._interfaces()
        changed = addresses != self._addresses
        self._addresses, self._links = addresses, links_of(addresses)
        open_before = len(self._sockets)
        problems = self._open(nursery)
        changed = changed or len(self._sockets) > open_before
        for multicast in self._sockets.values():
            problems += multicast.follow(self._links)
        self.problems = tuple(problems)
        if changed:
            for pending in (self._answer_at, self._types_at, self._multicast_at):
                for link in [link for link in pending if link not in self._links]:
                    del pending[link]
            self._pace.restart(now)
        advertisement = self._advertisement()
        if advertisement != self._advertised or changed:
            self._announce_at = [now + self._rng.uniform(*JITTER_S) + step * ANNOUNCE_GAP_S for step in range(2)]
            if self._advertised is not None and advertisement is not None:
                self._remind(advertisement)
            self._advertised = advertisement

    def _open(self, nursery: trio.Nursery) -> list[str]:
        problems = []
        for version in (4, 6):
            if version in self._sockets or not any(link.version == version for link in self._links):
                continue
            try:
                self._sockets[version] = self._open_socket(version, self._port)
            except OSError as error:
                if (problem := explain(version, self._port, error)) is not None:
                    problems.append(problem)
                continue
            nursery.start_soon(self._receive, self._sockets[version])
        return problems

    def _remind(self, advertisement: Advertisement) -> None:
        """Report all known peers again if this node's advertised attributes have changed.

        With its new attributes, the node may want to connect to peers that it previously ignored.
        """
        if self._advertised is not None and advertisement.attributes != self._advertised.attributes:
            for event in self._table.take_events():
                self._found(event)

    def _speak(self, now: float) -> None:
        if self._announce_at and now >= self._announce_at[0]:
            self._announce_at.pop(0)
            for link in self._links:
                self._answer_at[link] = now
        met = any(not self._table.speaks(address) for address in self._silent_hosts.due(now))
        if met or self._pace.next_at <= now or self._table.worn_at() <= now:
            query = codec.build_query(None if self._advertised is None else self._label, self._table.known(now))
            for link in self._links:
                self._queue(query, link)
            self._pace.asked(now)
        for link in [link for link, due in self._answer_at.items() if due <= now]:
            del self._answer_at[link]
            if (data := self._response(link)) is not None:
                self._multicast_at[link] = now
                self._queue(data, link)
        for link in [link for link, due in self._types_at.items() if due <= now]:
            del self._types_at[link]
            self._queue(codec.build_types_response(), link)

    def _response(self, link: Link, query: Query | None = None, ttl_s: int = codec.TTL_S) -> bytes | None:
        """Build this node's response for the interface `link`. Return None if there is no address to announce."""
        advertisement = self._advertised
        if advertisement is None:
            return None
        endpoints = [(address, parse_address(address)) for address in advertisement.addresses]
        far = tuple(address for address, endpoint in endpoints if endpoint and not endpoint.ip.is_loopback)
        if link.loopback:
            alone = all(other.loopback for other in self._links)
            addresses = advertisement.addresses if alone or len(far) < len(endpoints) else ()
        else:
            here = [entry for entry in self._addresses if entry.index == link.index]
            addresses = tuple(dict.fromkeys(announced_addresses(advertisement.open_everywhere, here) + far))
        if not addresses:
            return None
        return codec.build_response(self._label, replace(advertisement, addresses=addresses), ttl_s, query)

    def _queue(self, data: bytes, link: Link, to: tuple[str, int] | None = None) -> None:
        try:
            self._outbox.send_nowait(_Outgoing(data, link, to))
        except trio.WouldBlock:
            self.stats.failed += 1

    async def _send(self) -> None:
        async for outgoing in self._outgoing:
            await self._transmit(outgoing)

    async def _transmit(self, outgoing: _Outgoing) -> None:
        multicast = self._sockets.get(outgoing.link.version)
        if multicast is None:
            return
        try:
            await multicast.send(outgoing.data, outgoing.link, outgoing.to)
        except OSError:  # the interface went down or away: the next poll sees it
            self.stats.failed += 1
        else:
            self.stats.sent += 1

    async def _receive(self, multicast: LinkSocket) -> None:
        while True:
            try:
                datagram = await multicast.receive()
            except OSError:
                self.stats.failed += 1
                await trio.sleep(RETRY_S)
            else:
                self._take(datagram, trio.current_time())

    def _take(self, datagram: Datagram, now: float) -> None:
        self.stats.received += 1
        if not self._limiter.allow(datagram.address, now):
            self.stats.limited += 1
            return
        if not datagram.multicast and not self._on_link(datagram):
            self.stats.off_link += 1
            return
        try:
            packet = codec.parse(datagram.data, self._label)
        except DecodeError:
            self.stats.malformed += 1
            return
        self.stats.refused += packet.refused
        local = any(entry.address == datagram.address for entry in self._addresses)
        source = Source(address=datagram.address, index=datagram.index, version=datagram.version, local=local)
        if packet.query is not None:
            self._asked(packet.query, datagram, now)
        for instance in packet.goodbyes:
            self._table.goodbye(instance)
        for announcement in packet.announcements:
            self._heard(announcement, source, now)

    def _heard(self, announcement: codec.Announcement, source: Source, now: float) -> None:
        if announcement.instance == self._own_key:
            return
        if self._advertised and announcement.peer == self._advertised.peer:
            # A gateway may repeat an announcement from an earlier run of this node, but from its own address.
            senders = [one for one in announcement.endpoints if one.ip == ip_address(source.address)]
            if senders:
                self._cloned(str(senders[0]))
            return
        event = self._table.heard(announcement, source, now)
        if event is not None:
            self.stats.found += 1
            self._found(event)

    def _on_link(self, datagram: Datagram) -> bool:
        ip = ip_address(datagram.address)
        return any(entry.index == datagram.index and entry.on_link(ip) for entry in self._addresses)

    def _asked(self, query: Query, datagram: Datagram, now: float) -> None:
        """Answer a query, by unicast if the querier requests or needs it, and by delayed multicast otherwise."""
        link = next(
            (link for link in self._links if (link.index, link.version) == (datagram.index, datagram.version)), None
        )
        if link is None or self._own_key in query.known:
            return
        legacy = datagram.port != self._port
        direct = (legacy or query.unicast) and self._on_link(datagram)
        to = (datagram.address, datagram.port)
        if query.types and (self._advertised is not None):
            if direct:
                self._queue(codec.build_types_response(query if legacy else None), link, to)
            else:
                self._types_at.setdefault(link, now + self._rng.uniform(*JITTER_S))
        if query.services or query.names & self._own_names:
            if not legacy and not self._table.speaks(datagram.address):
                self._silent_hosts.asked_by(datagram.address, now)
            if direct and (data := self._response(link, query if legacy else None)) is not None:
                self._queue(data, link, to)
            last = self._multicast_at.get(link, now - FRESH_S)
            if not direct or legacy or now - last >= FRESH_S:
                due = max(now + self._rng.uniform(*JITTER_S), last + MIN_ANSWER_GAP_S)
                self._answer_at.setdefault(link, due)
        self._wake.set()

    async def close(self) -> None:
        """Send a goodbye on each interface where this node was announced, then close the sockets."""
        with trio.CancelScope(deadline=trio.current_time() + GOODBYE_S, shield=True):
            for link in self._multicast_at:
                if (data := self._response(link, ttl_s=0)) is not None:
                    await self._transmit(_Outgoing(data, link))
        for multicast in self._sockets.values():
            multicast.close()


@asynccontextmanager
async def open_mdns(
    advertisement: Callable[[], Advertisement | None],
    found: Callable[[PeerFound], None],
    rng: Rng,
    *,
    interfaces: Callable[[], tuple[InterfaceAddress, ...]] = interface_addresses,
    open_socket: Callable[[int, int], LinkSocket] = MulticastSocket,
    port: int = MDNS_PORT,
    cloned: Callable[[str], None] = lambda address: None,
) -> AsyncIterator[Mdns]:
    """Run mDNS discovery and announce this node on the LAN while the context is open.

    `advertisement` is called every second and returns what to announce, or None to only listen and query. `found` is
    called for each new or changed peer, and must not block. `rng` must differ between nodes. `cloned` receives the
    address of any other process that announces this node's peer ID.

    It is not an error if mDNS cannot work on this machine: the service's `problems` lists the causes, and the next
    poll tries again.
    """
    service = Mdns(advertisement, found, rng, interfaces, open_socket, port, cloned)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(service.run)
        try:
            yield service
        finally:
            nursery.cancel_scope.cancel()
            await service.close()
