"""Simulates the connections between hosts (TCP, Noise and Yamux) and their faults.

A connection carries one ordered stream per channel and direction. A network fault appears as delay, a broken
connection, or messages dropped from a full queue, but never reorders a stream. Each direction between two hosts has
its own `Conditions`.

While a direction is cut, messages wait (as TCP retransmits them) until the cut heals or an endpoint gives up. While a
direction is clogged, gossip is held back as well. With limited bandwidth, the priority channel overtakes all other
channels.

An endpoint that misses a close keeps a half-open link until it is notified, its probes time out, or the peer
reconnects. After an address change, no notification can arrive.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial

from chaos.simulator.host import Host
from chaos.simulator.simulation import Simulation
from chaos.simulator.trace import Kind
from mesh.protocol.events import AddressesChanged, DialFailed, MessageReceived, PeerDown, PeerUp
from mesh.protocol.peers.relaying import carrier_of
from wire.frame import code_of, type_name
from wire.ids import PeerId
from wire.rng import Rng
from wire.types import Channel, MessageType

DIAL_TIMEOUT = 5_000_000
ADDRESS_POLL = 1_000_000  # the time until a host notices its new address
HEAD_START = 2_000_000  # direct addresses are tried this long before relaying members
SOON = 250_000  # a probe that is delayed longer may time out
MAX_WAITING = 4_096  # messages in one direction of a cut link
_LANES = {channel: channel.name for channel in Channel}
# These channels never drop messages: an overflow breaks the link.
_LOSSLESS = (Channel.SYNC, Channel.BULK, Channel.JOIN)


@dataclass(slots=True)
class Conditions:
    """The network conditions for one direction between two hosts.

    Times are in microseconds, and probabilities are per message.
    """

    delay: int = 300
    jitter: int = 400
    bytes_per_s: int | None = None
    loss: float = 0.0
    corrupt: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    cuts: int = 0  # the number of active cuts
    clogs: int = 0  # the number of active clogs
    behind: list[Callable[[], None]] = field(default_factory=list)  # gossip held by the clogs
    healed: bool = False  # permanently: no further fault applies
    busy_until: int = 0
    urgent_until: int = 0  # like `busy_until`, for the priority channel

    @property
    def open(self) -> bool:
        return not self.cuts and not self.clogs


@dataclass(eq=False, slots=True)
class Connection:
    """A simulated encrypted connection between two hosts.

    - `standing`: the names of the hosts that consider the connection open.
    - `beyond`: maps each host's name to the host at the other end.
    - `directions`: maps each host's name to the link conditions for the messages that it sends.
    - `arrivals`: the latest arrival time on each stream, which is used to keep the stream in order.
    - `below`: for a relayed connection, the relaying member's direct connections to the two hosts.
    - `above`: the relayed connections that pass over this connection.
    - `dead`: true once either host has changed its address. A dead connection loses all messages.
    """

    beyond: dict[str, Host]
    directions: dict[str, Conditions]
    standing: set[str]
    below: tuple[Connection, ...] = ()
    above: list[Connection] = field(default_factory=list)
    dead: bool = False
    disturbed: int | None = None  # until when probes may have been lost, late or unanswered
    arrivals: dict[tuple[str, Channel], int] = field(default_factory=dict)
    waiting: dict[str, list[tuple[Channel, bytes, int]]] = field(default_factory=dict)

    @property
    def whole(self) -> bool:
        """True if the network path between the two hosts is intact, even if they have closed the connection."""
        if self.below:
            return not self.dead and all(link.whole and len(link.standing) == 2 for link in self.below)
        return not self.dead

    def other(self, host: Host) -> Host | None:
        """Return the host at the other end, or None if that host has closed the connection or the path is broken."""
        other = self.beyond[host.name]
        return other if other.name in self.standing and self.whole else None


class Links:
    """All connections between the hosts of a simulated world."""

    def __init__(self, world: Simulation) -> None:
        self._world = world
        self._rng = world.rng.split("links")
        self._conditions: dict[tuple[str, str], Conditions] = {}
        self._links: defaultdict[str, dict[PeerId, Connection]] = defaultdict(dict)
        self._trusted: defaultdict[str, dict[PeerId, None]] = defaultdict(dict)
        self._to_relays: dict[tuple[str, PeerId], Connection] = {}

    # reading

    def conditions(self, source: Host, target: Host) -> Conditions:
        """Return the mutable conditions of the link from `source` to `target`. Modify them to inject a fault."""
        pair = (source.name, target.name)
        found = self._conditions.get(pair)
        if found is None:
            found = self._conditions[pair] = Conditions()
        return found

    def of(self, host: Host) -> dict[PeerId, Connection]:
        """Return the connections that `host` considers open."""
        return self._links[host.name]

    def trusts(self, host: Host, other: Host) -> bool:
        return other.peer in self._trusted[host.name]

    def neighbours(self, host: Host) -> Iterator[Host]:
        """Yield the hosts that `host` can gossip with.

        Two hosts can gossip if they are connected and trust each other.
        """
        for connection in self.of(host).values():
            other = connection.other(host)
            if other is not None and self.trusts(host, other) and self.trusts(other, host):
                yield other

    def some_ends(self, host: Host, rng: Rng, count: int) -> list[Host]:
        """Return up to `count` random hosts that are linked to `host`."""
        ends = (connection.other(host) for connection in rng.sample(list(self.of(host).values()), count))
        return [end for end in ends if end is not None]

    def gossip_passes(self, host: Host, other: Host) -> bool:
        """Return True if the hosts are linked and trust each other."""
        return self.linked(host, other) and self.trusts(host, other) and self.trusts(other, host)

    def linked(self, host: Host, other: Host) -> bool:
        """Return True if both hosts consider their link open."""
        connection = self._links[host.name].get(other.peer)
        return connection is not None and connection.other(host) is other

    def disturbed(self, host: Host, peer: PeerId) -> int | None:
        """Return the last time at which a fault affected probes between `host` and `peer`, or None if none did."""
        connection = self.of(host).get(peer)
        return self._world.now if connection is None or not connection.whole else connection.disturbed

    def resumed(self, host: Host) -> None:
        """Mark the links of `host` as disturbed up to now, because the host could not answer probes while paused."""
        for connection in self.of(host).values():
            connection.disturbed = self._world.now

    def delay(self, conditions: Conditions, size: int, urgent: bool = False) -> int | None:
        """Return how long a message of `size` bytes takes to arrive, or None if the message is lost.

        `conditions` gives the link's conditions.
        """
        if not conditions.open or (conditions.loss and self._rng.random() < conditions.loss):
            return None
        delay = conditions.delay + (self._rng.randbelow(conditions.jitter) if conditions.jitter else 0)
        if conditions.bytes_per_s is not None:
            now, takes = self._world.now, size * 1_000_000 // conditions.bytes_per_s
            conditions.busy_until = max(conditions.busy_until, now) + takes
            if urgent:
                conditions.urgent_until = max(conditions.urgent_until, now) + takes
            overtakes = urgent and self._world.rules.overtaking
            delay += (conditions.urgent_until if overtakes else conditions.busy_until) - now
        return delay

    # messages

    def send(self, host: Host, peer: PeerId, channel: Channel, message: bytes) -> None:
        """Send a message to `peer`. Do nothing if `host` has no link to it."""
        world, name = self._world, host.name
        connection = self._links[name].get(peer)
        if connection is None:
            return
        number = world.number()
        other = connection.beyond[name]
        world.trace.note(
            world.now, name, Kind.SENT, number, other.name, _LANES[channel], type_name(message), len(message)
        )
        world.trace.content(message)
        nobody = other.process is None and other.name not in connection.standing  # its machine is off
        lost, held = nobody or not connection.whole, not connection.directions[name].open
        if lost or held:
            connection.disturbed = world.now
        if lost:
            world.trace.note(world.now, name, Kind.LOST, number, "the receiving process no longer exists")
        elif held:
            self._hold(host, connection, channel, message, number)
        elif other.name not in connection.standing:
            self._broken(host, connection, "the peer has no record of this connection")
        else:
            self._pass(host, other, connection, channel, message, number)

    def _hold(self, host: Host, connection: Connection, channel: Channel, message: bytes, number: int) -> None:
        waiting = connection.waiting.setdefault(host.name, [])
        if len(waiting) < MAX_WAITING:
            waiting.append((channel, message, number))
        elif channel in _LOSSLESS:
            self._broken(host, connection, f"the peer is not reading the data it requested on {channel}")

    def _pass(
        self, host: Host, other: Host, connection: Connection, channel: Channel, message: bytes, number: int
    ) -> None:
        world, conditions = self._world, connection.directions[host.name]
        if other.byzantine and code_of(message) == MessageType.HEARD:
            return  # a Byzantine host ignores HEARD, which reports its own votes to it
        for forged in world.rules.spoken(host.name, message, other.name):
            message = forged
            urgent = channel is Channel.PRIORITY
            delay = self.delay(conditions, len(message), urgent)
            waits = conditions.delay + max(0, conditions.urgent_until - world.now)
            if urgent and (delay is None or waits > SOON):
                connection.disturbed = max(connection.disturbed or 0, world.now + waits)
            corrupted = bool(conditions.corrupt) and self._rng.random() < conditions.corrupt
            if corrupted or (delay is None and channel in _LOSSLESS):
                world.trace.note(world.now, host.name, Kind.LOST, number, "the connection broke")
                self._broken(host, connection, "the connection broke")
                return
            if delay is None:
                world.trace.note(world.now, host.name, Kind.LOST, number, "the channel's queue was full")
                continue
            stream = (host.name, channel)
            at = max(world.now + delay, connection.arrivals.get(stream, 0) + 1)
            connection.arrivals[stream] = at
            event = MessageReceived(peer=host.peer, channel=channel, message=message)
            world.at(at, partial(self._arrive, other, connection, event, number, host.name))

    def _arrive(self, host: Host, connection: Connection, event: MessageReceived, number: int, source: str) -> None:
        gone = host.process is None or host.name not in connection.standing
        if gone or host.lag or (host.process is not None and host.process.paused):
            connection.disturbed = max(connection.disturbed or 0, self._world.now)
        if host.process is None or gone:
            return
        self._world.trace.note(self._world.now, host.name, Kind.ARRIVED, number, source)
        host.process.feed(event)

    # connections

    def dial(self, host: Host, peer: PeerId, addresses: tuple[str, ...]) -> None:
        """Dial the direct addresses in order and, after a short delay, the relayed addresses, as the real node does.

        Relayed addresses are not used if every host in the scenario can be dialled, because relaying would bypass
        most partitions.
        """
        direct = [address for address in addresses if carrier_of(address) is None]
        relayed = [address for address in addresses if address not in direct] if self._world.scattered else []
        if direct and self._lacks(host, peer, direct[0]):
            self._try(host, peer, direct)
        if relayed and self._lacks(host, peer, relayed[0]):
            wait = HEAD_START if addresses[0] not in relayed else 0
            self._world.later(wait, lambda: self._try(host, peer, relayed))

    def _lacks(self, host: Host, peer: PeerId, address: str) -> bool:
        """Return True if `host` should dial `peer` at `address`.

        That is the case if the two are not connected yet, or if a direct connection could replace a relayed one.
        """
        link = self.of(host).get(peer)
        return link is None or (bool(link.below) and carrier_of(address) is None)

    def _try(self, host: Host, peer: PeerId, addresses: list[str]) -> None:
        world = self._world
        address = addresses.pop(0)
        carrier = carrier_of(address)
        target = world.at_address(address) if carrier is None else world.host_of(peer)
        reachable = target is not None and self._both_open(host, target) and self._leads(host, target, carrier)
        delay = 2_000 + (self.conditions(host, target).delay * 4 if target is not None else 0)
        if target is not None and reachable and target.process is not None and target.peer == peer:
            world.later(delay, lambda: self._connect(host, target, address))
            return
        cause = "refused" if reachable else "timed out"
        pause = delay if reachable else DIAL_TIMEOUT
        world.later(pause, lambda: self._failed(host, peer, address, cause, addresses))

    def _leads(self, host: Host, target: Host, carrier: PeerId | None) -> bool:
        """Return True if a dial from `host` can reach `target`.

        A direct dial requires `target` to accept connections. A dial through the relaying member `carrier` requires
        that member to have direct links to both hosts.
        """
        if carrier is None:
            return target.name not in self._world.scenario.closed
        return bool(self._below(host, target, carrier))

    def _below(self, host: Host, target: Host, carrier: PeerId | None) -> tuple[Connection, ...]:
        """Return the relaying member's direct links to both hosts, or () if either is missing."""
        if carrier is None:
            return ()
        links = [self.of(end).get(carrier) or self._to_relays.get((end.name, carrier)) for end in (host, target)]
        able = tuple(link for link in links if link and link.whole and not link.below and len(link.standing) == 2)
        return able if len(able) == len(links) else ()

    def _failed(self, host: Host, peer: PeerId, address: str, cause: str, rest: list[str]) -> None:
        if host.process is None or not self._lacks(host, peer, address):
            return
        final = not rest and carrier_of(address) is None  # relayed addresses are only extra attempts
        host.process.feed(DialFailed(peer=peer, address=address, cause=cause, final=final))
        if rest and host.process is not None and self._lacks(host, peer, rest[0]):
            self._try(host, peer, rest)

    def _connect(self, host: Host, target: Host, address: str) -> None:
        if host.process is None or not self._lacks(host, target.peer, address):
            return
        carrier = carrier_of(address)
        below = self._below(host, target, carrier)
        if target.process is None or not self._both_open(host, target) or (carrier is not None and not below):
            self._failed(host, target.peer, address, "reset", [])
            return
        stale = self.of(target).get(host.peer)
        if stale is not None:
            better = bool(stale.below) and carrier is None
            if stale.other(target) is host and not better:
                return  # both hosts dialled simultaneously: the first connection is kept
            if stale.other(target) not in (host, None):
                self._failed(host, target.peer, address, "reset", [])  # its twin is connected
                return
            if self._world.rules.replacing:
                self._end(target, stale, "replaced by a new connection")
        if (mine := self.of(host).get(target.peer)) is not None:
            self._end(host, mine, "replaced by a direct connection")
        connection = Connection(
            beyond={host.name: target, target.name: host},
            directions={host.name: self.conditions(host, target), target.name: self.conditions(target, host)},
            standing={host.name, target.name},
            below=below,
        )
        for link in below:
            link.above = [*(carried for carried in link.above if carried.standing), connection]
        self.of(host)[target.peer] = connection
        # True if the target still holds a stale connection to this host
        attached = self.of(target).setdefault(host.peer, connection) is not connection
        if host.process is not None:
            host.process.feed(PeerUp(peer=target.peer, address=address, inbound=False))
        if target.process is not None and not attached:
            theirs = host.address if carrier is None else address
            target.process.feed(PeerUp(peer=host.peer, address=theirs, inbound=True))

    def disconnect(self, host: Host, peer: PeerId, reason: str) -> None:
        """Close the link to `peer`.

        `host` sees the close immediately, and the peer sees it after the link's delay.
        """
        connection = self.of(host).get(peer)
        if connection is not None:
            self._broken(host, connection, reason)

    def attach(self, host: Host, relay: PeerId) -> None:
        """Register `host` with `relay`, so that the relay can forward the host's connections.

        The messages that a real host would exchange with the relay are not simulated.
        """
        self._to_relays.setdefault(
            (host.name, relay), Connection(beyond={}, directions={}, standing={host.name, relay})
        )

    def detach(self, host: Host, relay: PeerId) -> None:
        """Close the connection between `host` and `relay`, and all relayed connections that use that path."""
        if connection := self._to_relays.pop((host.name, relay), None):
            connection.dead = True
            for carried in connection.above:
                for end in carried.beyond.values():
                    self._world.later(0, partial(self._end, end, carried, "the connection to the relay was lost"))

    def hang_up(self, host: Host, other: Host) -> None:
        connection = self.of(host).get(other.peer)
        if connection is not None:
            self._broken(host, connection, "the connection broke")

    def gone(self, host: Host, silently: bool) -> None:
        """Drop the connections of a host whose process has ended.

        If `silently` is true, as after a power cut, the host's peers are not notified.
        """
        for connection in list(self.of(host).values()):
            connection.standing.discard(host.name)
            other = connection.other(host)
            if other is not None and not silently:
                self._tell(host, other, connection, "the peer's process has stopped")
        self._links[host.name] = {}
        self._trusted[host.name] = {}

    def roamed(self, host: Host) -> None:
        """Kill the connections of a host that changed its address.

        The host notices after a short delay. Its peers are not notified.
        """
        lost = list(self.of(host).values())
        for connection in lost:
            connection.dead = True

        def notice() -> None:
            for connection in lost:
                self._end(host, connection, "the host's address has changed")
            if host.process is not None:
                host.process.feed(AddressesChanged(addresses=(host.address,)))

        self._world.later(ADDRESS_POLL, notice)

    def healed(self, source: Host, target: Host) -> None:
        """Handle the end of a fault that blocked the link from `source` to `target`.

        The messages that were held back are delivered, and any half-open connection is closed.
        """
        connection = self.of(source).get(target.peer)
        if connection is not None and connection.other(source) is target:
            for channel, message, number in connection.waiting.pop(source.name, ()):
                self._pass(source, target, connection, channel, message, number)
        half = self.of(target).get(source.peer)
        if half is not None and half.other(target) is None:
            self._tell(source, target, half, "the peer's process has stopped")
        conditions = self.conditions(source, target)
        behind, conditions.behind = conditions.behind, []
        for pass_on in behind:
            pass_on()

    def trust(self, host: Host, peer: PeerId, trusted: bool) -> None:
        """Set whether `host` accepts gossip from `peer`."""
        book = self._trusted[host.name]
        if trusted and peer in self.of(host):
            book[peer] = None
        elif not trusted:
            book.pop(peer, None)

    def _both_open(self, host: Host, target: Host) -> bool:
        return self.conditions(host, target).open and self.conditions(target, host).open

    def _broken(self, host: Host, connection: Connection, reason: str) -> None:
        """Close a connection: at `host` immediately, and at the other end when the notification arrives."""
        other = connection.other(host)
        self._world.later(0, lambda: self._end(host, connection, reason))
        if other is not None:
            self._world.later(0, lambda: self._tell(host, other, connection, "the peer closed the connection"))

    def _tell(self, source: Host, target: Host, connection: Connection, reason: str) -> None:
        conditions = self.conditions(source, target)
        if conditions.open and connection.whole:
            self._world.later(conditions.delay, lambda: self._end(target, connection, reason))

    def _close_relayed(self, carrier: Host, carried: Connection, end: Host) -> None:
        """Notify one endpoint of a relayed connection, the host `end`, that the connection has closed.

        This is called when the relaying member, `carrier`, loses its connection to the other endpoint.
        """
        conditions, link = self.conditions(carrier, end), self.of(carrier).get(end.peer)
        if conditions.open and link in carried.below and link.other(carrier) is end:
            self._world.later(
                conditions.delay,
                lambda: self._end(end, carried, "the relaying member lost its connection to the peer"),
            )

    def _end(self, host: Host, connection: Connection, reason: str) -> None:
        """Notify `host` that a connection has ended."""
        if host.name not in connection.standing:
            return
        connection.standing.discard(host.name)
        lost, links = connection.beyond[host.name], self.of(host)
        for carried in connection.above:
            if host.name in carried.beyond:
                self._broken(host, carried, "the connection to the relaying member was lost")
            else:
                self._close_relayed(host, carried, carried.beyond[lost.name])
        for peer in [peer for peer, link in links.items() if link is connection]:
            del links[peer]
            self._trusted[host.name].pop(peer, None)
            if host.process is not None:
                host.process.feed(PeerDown(peer=peer, reason=reason))
