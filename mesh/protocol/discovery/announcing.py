"""A swarm's signed announcements: DISCOVERY (addresses and capabilities) and HEARTBEAT (a digest of its state).

DISCOVERY is sent on each new link, and gossiped after a change or at intervals (`Profile.announce`). In a small
federation it is also sent directly to each member. A node forwards the DISCOVERY of other swarms on request
(`mesh.protocol.discovery.address_query`). Announcements of changed capabilities are rate-limited according to the
number of members, so that a node receives at most two per second, however busy the federation is.

HEARTBEAT is gossiped so that other nodes can see what they are missing. It is sent every `Profile.heartbeat` while
the state is changing. When the state is unchanged it is sent as rarely as DISCOVERY, because gossip passes each
message through every node several times. A HEARTBEAT that refutes accusations is urgent: it is sent directly to each
member, and later on each new link.

In a large full mesh, both messages are sent on each link instead of being gossiped. Each node then receives one copy
rather than six to twelve.

A HEARTBEAT describes the swarm's log, so only a node that may sign for the swarm sends one. DISCOVERY describes only
the node, so the queen on the chain sends it even before other members have confirmed its log.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Annotated

from msgspec import Meta

from mesh.protocol.commands import ServiceOperation, Success, operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import AgentsChanged, HeartbeatReceived, Refuted, SigningChanged
from mesh.protocol.core.reachability import is_large, is_large_mesh, is_randomly_selected
from mesh.protocol.core.service import Gossip, OnCommand, OnNotice, Service
from mesh.protocol.discovery.capabilities import OwnCapabilities, is_news, known_load
from mesh.protocol.effects import Publish
from mesh.protocol.events import AddressesChanged, CpuLoad, FreeMemory
from mesh.protocol.messages import Capabilities, Discovery, Heartbeat
from mesh.protocol.outbox import Outbox, pack
from mesh.protocol.peers.links import Link
from mesh.protocol.topics import state_topic
from wire import cbor, cose
from wire.errors import BadSignature, Offence, ProtocolViolation, RemoteError
from wire.ids import ZERO_DIGEST, PeerId, SwarmId
from wire.time import Instant, seconds
from wire.types import REGISTRY, Channel, ContentType, MessageType
from zenmesh import results

FUTURE_TOLERANCE_MS = 5_000
_P2P = "/p2p/"
MAX_HELD = 64
_CACHED = 256  # bodies cached: each is read once for relaying, and again to record it
ANNOUNCED_FOR = seconds(60)
_GATHER = seconds(1)  # changes within this time go out as one DISCOVERY
_PAUSE = seconds(3)  # between two announcements of changes
_PAUSE_PER_MEMBER = seconds(0.5)  # the minimum pause per member, which applies in a larger federation
_Label = Annotated[str, Meta(pattern="^[A-Za-z0-9._-]+$", max_length=64)]


@operation("announce")
class Announce(ServiceOperation):
    """Override the capabilities that this node announces, for 60 seconds. By default, they come from its pools.

    This is for an external runtime that runs alongside the node, such as a hive. The announcement does not make any
    agents available to borrow.
    """

    worker_types: Annotated[tuple[_Label, ...], Meta(max_length=64)]
    """The worker types that the runtime provides."""
    max_workers: Annotated[int, Meta(ge=0, le=1_000_000)]
    """The maximum number of workers that the runtime can run."""
    current_load: Annotated[float, Meta(ge=0, le=1)]
    """The runtime's load, from 0 (idle) to 1 (fully loaded)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Announcement:
    """The latest DISCOVERY of one swarm, as received."""

    body: Discovery
    raw: bytes


class Announcing(Service):
    """Sends this swarm's announcements, and records those of other swarms."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._sources = OwnCapabilities(context.config)
        self.capabilities = self._announced = self._sources.current()
        self._quiet_until: Instant = context.started
        self.announcements: dict[SwarmId, Announcement] = {}
        self.heartbeats: dict[SwarmId, Heartbeat] = {}
        self._next_announce: Instant = context.started
        self._next_heartbeat: Instant = context.started
        self._news: tuple[int, ...] = ()  # this swarm's state in the latest HEARTBEAT
        self._head: bytes | None = None  # the chain head in it
        self._repeat_at: Instant = context.started
        self._own: bytes | None = None
        self._refutation: bytes | None = None  # the latest HEARTBEAT, if this swarm has refuted anything in its term
        self._known_raw: dict[bytes, None] = {}  # the bytes of `announcements`, to skip duplicates quickly
        self._held: dict[SwarmId, bytes] = {}

    @property
    def held(self) -> int:
        """The number of buffered DISCOVERY messages from swarms that are not on the chain yet."""
        return len(self._held)

    def capabilities_of(self, swarm: SwarmId) -> Capabilities | None:
        """Return this swarm's current capabilities, or the capabilities that another swarm last announced."""
        if swarm == self._context.me.swarm:
            return self.capabilities
        return self.announcements[swarm].body.capabilities if swarm in self.announcements else None

    def gossip(self) -> Mapping[MessageType, Gossip]:
        return {
            MessageType.DISCOVERY: Gossip(partial(self.verify, MessageType.DISCOVERY), self.on_discovery),
            MessageType.HEARTBEAT: Gossip(partial(self.verify, MessageType.HEARTBEAT), self.on_heartbeat),
        }

    def commands(self) -> Mapping[type, OnCommand]:
        return {Announce: self._on_announce}

    def notices(self) -> Mapping[type, OnNotice]:
        return {
            AddressesChanged: self._moved,
            AgentsChanged: self._agents_changed,
            FreeMemory: self._memory_read,
            CpuLoad: self._load_read,
            Refuted: self._refuted,
            SigningChanged: lambda changed, now, out: self._set_timers(),
        }

    # sending

    def _on_announce(self, request_id: int, command: Announce, now: Instant, out: Outbox) -> None:
        self._give(
            Capabilities(command.worker_types, command.max_workers, round(1000 * command.current_load)), now, out
        )
        self._context.timers.set("announced", now + ANNOUNCED_FOR, partial(self._give, None))
        out.reply(request_id, Success(result=results.Announced(ends_ms=self._context.wall_ms(now + ANNOUNCED_FOR))))

    def _give(self, given: Capabilities | None, now: Instant, out: Outbox) -> None:
        self._sources.given = given
        self._update(now)

    def _agents_changed(self, agents: AgentsChanged, now: Instant, out: Outbox) -> None:
        self._sources.agents = agents
        self._update(now)

    def _memory_read(self, memory: FreeMemory, now: Instant, out: Outbox) -> None:
        self._sources.memory = memory.size
        self._update(now)

    def _load_read(self, load: CpuLoad, now: Instant, out: Outbox) -> None:
        self._sources.cpu_permille = load.permille
        self._update(now)

    def _update(self, now: Instant) -> None:
        self.capabilities, timers = self._sources.current(), self._context.timers
        if timers.when("capabilities") is None and is_news(self.capabilities, self._announced):
            timers.set("capabilities", max(now + _GATHER, self._quiet_until), self._announce_news)

    def _announce_news(self, now: Instant, out: Outbox) -> None:
        """Announce this node's capabilities if they still differ from the last announcement.

        After a short task, for example, the capabilities may already have returned to their announced values.
        """
        if self._context.queen and is_news(self.capabilities, self._announced):
            self._quiet_until = now + max(_PAUSE, self._context.live_population() * _PAUSE_PER_MEMBER)
            self._announce(now, out)

    def _moved(self, event: AddressesChanged, now: Instant, out: Outbox) -> None:
        self._context.addresses = event.addresses
        self._next_announce = now
        self._set_timers()

    def _refuted(self, notice: Refuted, now: Instant, out: Outbox) -> None:
        """Send a HEARTBEAT immediately, so that the refutation arrives before the accusation is confirmed."""
        self._next_heartbeat = now
        self._set_timers()

    def _set_timers(self) -> None:
        context = self._context
        context.timers.set("announce", self._next_announce if context.queen else None, self._announce)
        context.timers.set("heartbeat", self._next_heartbeat if context.signing else None, self._beat)

    def _announce(self, now: Instant, out: Outbox) -> None:
        context = self._context
        self._next_announce = self._after(self._repeat_period(), now)
        self._set_timers()
        self._announced = self.capabilities
        self._own = self._sign(ContentType.DISCOVERY, cbor.encode_struct(self._discovery(now)))
        small = len(context.chain.members()) <= context.config.direct_members
        self._publish(MessageType.DISCOVERY, self._own, out, urgent=small)

    def _beat(self, now: Instant, out: Outbox) -> None:
        """Publish a HEARTBEAT if the state has changed, or if it is time to repeat an unchanged one."""
        context, body = self._context, self._heartbeat()
        self._next_heartbeat = self._after(context.config.profile.heartbeat, now)
        self._set_timers()
        news = (body.term, body.incarnation, body.seq)
        if news == self._news and self._head_announced(body, now) and now < self._repeat_at:
            return
        refuted = body.incarnation != (self._news[1] if self._news else 0)
        self._news, self._head, self._repeat_at = news, body.chain_head, now + self._repeat_period()
        beat = self._sign(ContentType.HEARTBEAT, cbor.encode_struct(body))
        self._refutation = beat if body.incarnation else None
        self._publish(MessageType.HEARTBEAT, beat, out, urgent=refuted)

    def _repeat_period(self) -> int:
        """Return the interval for repeating unchanged announcements.

        In a large federation it grows with the member count.
        """
        return self._context.config.profile.announce * (self._context.population() if is_large(self._context) else 1)

    def _head_announced(self, body: Heartbeat, now: Instant) -> bool:
        """Whether this node can skip the HEARTBEAT that announces the latest block.

        Return True if another HEARTBEAT has already announced the block. In a large federation, only a few randomly
        selected nodes announce a block, and the rest always return True. Without that selection, every node on a slow
        network would announce the block before hearing that another node had done so.
        """
        if not is_randomly_selected(self._context):
            return True
        return body.chain_head in {self._head, *(beat.chain_head for beat in self.heartbeats.values())}

    def _publish(self, kind: MessageType, raw: bytes, out: Outbox, *, urgent: bool) -> None:
        """Send an announcement by gossip, directly on each link, or both.

        Nothing is sent while the node has no links. The first link then triggers a new announcement.
        """
        context, direct = self._context, is_large_mesh(self._context)
        if context.links.established and not direct:
            out.add(Publish(topic=state_topic(context.federation), message=pack(kind, raw)))
        for link in context.links.members() if urgent or direct else ():
            out.send(link.peer, Channel.MESH, kind, raw)

    def _after(self, period: int, now: Instant) -> Instant:
        """Return a time about one period from now, with jitter, so that swarms do not all send simultaneously."""
        return now + round(period * self._context.rng.uniform(0.9, 1.1))

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Send our latest DISCOVERY, and our latest refutation of accusations, on a new link."""
        if self._context.links.established == 1:  # nobody received the earlier announcements
            self._next_announce = now
            self._set_timers()
        if self._own is not None:
            out.send(link.peer, Channel.MESH, MessageType.DISCOVERY, self._own)
        if self._refutation is not None:
            out.send(link.peer, Channel.MESH, MessageType.HEARTBEAT, self._refutation)

    # receiving

    def on_discovery(self, raw: bytes, now: Instant, out: Outbox) -> None:
        """Record a DISCOVERY and its addresses, if it is newer than the stored one.

        A DISCOVERY from a swarm that is not on the chain yet is buffered until the chain grows.

        Raises:
            RemoteError: the message is forged, or its timestamp is in the future.
        """
        if raw in self._known_raw or raw == self._own:
            return
        envelope = self._open(raw, ContentType.DISCOVERY, MessageType.DISCOVERY)
        body = _discovery_of(envelope.payload)
        if not self._by_queen(envelope, body.swarm, body.term):
            self._held[SwarmId(body.swarm)] = raw
            while len(self._held) > MAX_HELD:
                del self._held[next(iter(self._held))]
            return
        known = self.announcements.get(SwarmId(body.swarm))
        own = envelope.kid == self._context.me.queen_key.public
        latest_ms = self._context.wall_ms(now) + FUTURE_TOLERANCE_MS
        if own or (known and body.timestamp_ms <= known.body.timestamp_ms <= latest_ms):
            return  # a stored timestamp in the future is from a wrong clock, so any DISCOVERY may replace it
        if body.timestamp_ms > latest_ms:
            raise ProtocolViolation("DISCOVERY has a timestamp in the future", Offence.FUTURE_CLOCK)
        if known is not None:
            del self._known_raw[known.raw]
        self.announcements[SwarmId(body.swarm)] = Announcement(body=body, raw=raw)
        self._known_raw[raw] = None
        self._context.loads[SwarmId(body.swarm)] = known_load(body.capabilities)
        member = self._context.chain.member(SwarmId(body.swarm))
        assert member is not None, "a queen key must belong to a member"
        suffix = _P2P + member.peer
        addresses = [a.removesuffix(suffix) for a in body.addresses if a.endswith(suffix)]
        self._context.dialer.learn(PeerId(member.peer), addresses, "announcement", now)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Verify the buffered announcements again now that the chain has grown, and drop any that are forged."""
        held, self._held = self._held, {}
        for raw in held.values():
            with suppress(RemoteError):
                self.on_discovery(raw, now, out)
        self._set_timers()

    def on_heartbeat(self, raw: bytes, now: Instant, out: Outbox) -> None:
        """Record a HEARTBEAT if it is newer than the swarm's stored one. Raises RemoteError if it is forged."""
        envelope = self._open(raw, ContentType.HEARTBEAT, MessageType.HEARTBEAT)
        body = _heartbeat_of(envelope.payload)
        if body.federation != self._context.federation:
            raise BadSignature("HEARTBEAT belongs to another federation", Offence.FEDERATION)
        if not self._by_queen(envelope, body.swarm, body.term):
            return
        known = self.heartbeats.get(SwarmId(body.swarm))
        if known and _order(known) >= _order(body):
            return
        self.heartbeats[SwarmId(body.swarm)] = body
        out.notify(HeartbeatReceived(body, raw))

    def verify(self, kind: MessageType, raw: bytes) -> bool:
        """Return whether a DISCOVERY or HEARTBEAT message may be relayed, without recording it.

        Raises RemoteError if the message is forged.
        """
        content = ContentType.DISCOVERY if kind is MessageType.DISCOVERY else ContentType.HEARTBEAT
        envelope = self._open(raw, content, kind)
        read = _discovery_of if kind is MessageType.DISCOVERY else _heartbeat_of
        body: Discovery | Heartbeat = read(envelope.payload)
        return self._by_queen(envelope, body.swarm, body.term)

    def _open(self, raw: bytes, content: ContentType, kind: MessageType) -> cose.Envelope:
        context = self._context
        limit = REGISTRY[kind].limit
        return cose.open_as(raw, content, context.federation, limit=limit, verify=context.verify)

    def _by_queen(self, envelope: cose.Envelope, swarm: bytes, term: int) -> bool:
        """Whether the swarm's current queen signed `envelope`.

        Return False if `term` is not the swarm's current term on our chain. Raises BadSignature if the term is
        current but the envelope was signed with a different key.
        """
        member = self._context.chain.member(SwarmId(swarm))
        if member is None or member.term != term:
            return False
        if envelope.kid != member.queen_key:
            raise BadSignature(f"{envelope.content_type} is not signed by the swarm's current queen")
        return True

    def _sign(self, content: ContentType, payload: bytes) -> bytes:
        return cose.seal(content, payload, self._context.me.queen_key, self._context.federation)

    def _discovery(self, now: Instant) -> Discovery:
        context = self._context
        return Discovery(
            swarm=context.me.swarm,
            term=context.me.term,
            project_id=context.me.project,
            addresses=tuple(f"{address}{_P2P}{context.me.peer}" for address in context.addresses[:16]),
            capabilities=self.capabilities,
            timestamp_ms=context.wall_ms(now),
        )

    def _heartbeat(self) -> Heartbeat:
        context = self._context
        head = context.replica.head(context.me.author)
        return Heartbeat(
            federation=context.federation,
            epoch=context.chain.epoch,
            swarm=context.me.swarm,
            term=context.me.term,
            incarnation=context.incarnation,
            seq=head.seq if head else 0,
            hlc=head.hlc if head else 0,
            height=context.chain.height,
            view=0,
            head=head.hash if head else ZERO_DIGEST,
            state_root=context.replica.root(),
            load_permille=self.capabilities.current_load_permille,
            chain_head=context.chain.head_hash,
        )


def _order(body: Heartbeat) -> tuple[int, ...]:
    return body.term, body.incarnation, body.hlc, body.seq, body.height


@lru_cache(maxsize=_CACHED)
def _discovery_of(payload: bytes) -> Discovery:
    return cbor.decode_as(payload, Discovery)


@lru_cache(maxsize=_CACHED)
def _heartbeat_of(payload: bytes) -> Heartbeat:
    return cbor.decode_as(payload, Heartbeat)
