"""Finds the addresses of unreachable members. SEEK lists the members, and peers reply with any newer DISCOVERY.

A node that starts, joins or moves sends its own address on each new link (`mesh.protocol.discovery.announcing`).
While a member has no address or cannot be dialled, the node queries one random link each probe period, and each new
link immediately. The alternative, sending all members' addresses on every new link, would take n³ messages when n
nodes start.

SEEK carries the timestamp of the announcement that the requester already has, and peers reply only with newer ones.
So a node that is only waiting for a partition to end gets no response. An idle federation sends no SEEK, and a new
member with one link learns all addresses from one response.

There are two fallbacks. A node with few links dials any member, because in a large federation it may have addresses
only for members that are not its neighbours. A node with no links dials every peer in its address book. This recovers
from a disk loss, after which the node's chain lists only the creator, and no member will dial the node if it has been
replaced in the meantime. A node that has links but no quorum dials the peers that its chain does not list. The voters
may have been replaced while it was offline, and the nodes that it is connected to may have missed that change too.
"""

from __future__ import annotations

from collections.abc import Mapping

from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import LinkClosed
from mesh.protocol.core.reachability import quorate
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.discovery.announcing import Announcing
from mesh.protocol.events import PeerFound
from mesh.protocol.messages import MAX_SOUGHT, Seek, Sought
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.trace import TraceKind
from wire.ids import PeerId, SwarmId
from wire.time import Instant
from wire.types import Channel, MessageType

TIMER = "address query"


class AddressQuery(Service):
    """Asks linked members for the addresses of missing members, and answers their queries."""

    def __init__(self, context: Context, announcing: Announcing) -> None:
        self._context = context
        self._announcing = announcing
        self._last: Instant | None = None

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.SEEK: Inbound(Seek, self.on_seek)}

    def notices(self) -> Mapping[type, OnNotice]:
        return {PeerFound: self.found, LinkClosed: lambda closed, now, out: self._set_timer(now)}

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        self._set_timer(now)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Ask a newly connected peer for missing addresses, since it may know some that the other peers do not."""
        if self._last is None or now >= self._last + self._context.config.seek_pause:
            self._ask(link, now, out)

    def search(self, now: Instant, out: Outbox) -> None:
        """Ask one random link for missing members' addresses, and dial fallback peers if there are few links."""
        context = self._context
        slowness = context.links.timeout - context.config.profile.probe
        self._set_timer(now + 1 + max(slowness, context.dialer.crowding()))
        context.dialer.visit(self._fallback_peers(now), out)
        if not context.dialer.missing:
            return
        links = context.links.members()
        if links:
            self._ask(context.rng.choice(links), now, out)
            if not quorate(context, now):
                context.dialer.visit(filter(self._is_unlisted, context.dialer.unwanted(now)), out)
        if len(links) < min(context.config.few_links, len(context.neighbours())):
            context.dialer.visit((PeerId(member.peer) for member in context.chain.members()), out)

    def _set_timer(self, now: Instant) -> None:
        """Schedule a search once per probe period while a member is missing.

        Periods are counted from this node's start time, so that the two ends of a lost link do not dial each other at
        the same moment.
        """
        context = self._context
        if context.timers.when(TIMER) is None and (context.dialer.missing or self._fallback_peers(None)):
            context.timers.set(TIMER, now + (context.started - now) % context.config.profile.probe, self.search)

    def _fallback_peers(self, now: Instant | None) -> list[PeerId]:
        """Return the address book peers to dial when this node has no links.

        If `now` is given, return only the peers that are due for a dial. Former members are omitted. The list is
        empty if this swarm has left the federation.
        """
        context = self._context
        if context.links.established or context.has_left():
            return []
        unwanted = context.dialer.unwanted(now)
        return [peer for peer in unwanted if context.swarm_of(peer) or not context.chain.belonged(peer)]

    def _is_unlisted(self, peer: PeerId) -> bool:
        """Whether this node's chain lists `peer` neither as a member nor as a former member."""
        return self._context.swarm_of(peer) is None and not self._context.chain.belonged(peer)

    def found(self, found: PeerFound, now: Instant, out: Outbox) -> None:
        """Record the addresses of a discovered peer, if it is a member, claims to be one, or is a bootstrap peer.

        This also reschedules the search for missing members. Restarted containers can swap addresses, so the peer's
        new address may be the one that this node has stored for another member.
        """
        context, peer = self._context, found.peer
        ours = found.attributes.get("zm.fed", "") == context.federation.hex()
        if context.swarm_of(peer) is None and not ours and found.source != "bootstrap":
            context.counters["foreign_peers_ignored"] += 1
            return
        if context.dialer.learn(peer, found.addresses, found.source, now):
            addresses = ", ".join(found.addresses)
            out.trace(TraceKind.PEER_FOUND, source=found.source, peer=peer, addresses=addresses)
            self._set_timer(now)

    def on_seek(self, link: Link, seek: Seek, now: Instant, out: Outbox) -> None:
        """Answer a SEEK with the announcements that are newer than the requester's, subject to a per-link rate limit.

        If this node is disconnected from more than `full_mesh` of its neighbours, it replies only with the
        announcements of connected members. Most of the others are probably gone permanently, and dialling them would
        waste the requester's time.
        """
        if link.sought is not None and now < link.sought + self._context.config.seek_pause // 2:
            self._context.counters["seeks_too_often"] += 1
            return
        link.sought = now
        only_linked = len(self._context.dialer.unlinked()) > self._context.config.full_mesh
        for sought in seek.members:
            if only_linked and self._context.links.of_swarm(SwarmId(sought.swarm)) is None:
                continue
            known = self._announcing.announcements.get(SwarmId(sought.swarm))
            if known is not None and known.body.timestamp_ms > sought.timestamp_ms:
                out.send(link.peer, Channel.MESH, MessageType.DISCOVERY, known.raw)

    def _ask(self, link: Link, now: Instant, out: Outbox) -> None:
        context = self._context
        lost = [swarm for swarm in map(context.swarm_of, context.dialer.lost_track()) if swarm is not None]
        if not lost:
            return
        self._last = now
        asked = context.rng.sample(lost, MAX_SOUGHT) if len(lost) > MAX_SOUGHT else lost
        seek = Seek(members=tuple(Sought(swarm=swarm, timestamp_ms=self._announced_ms(swarm)) for swarm in asked))
        out.send(link.peer, Channel.MESH, MessageType.SEEK, seek)

    def _announced_ms(self, swarm: SwarmId) -> int:
        """Return the timestamp of the swarm's latest stored announcement, or 0 if there is none."""
        known = self._announcing.announcements.get(swarm)
        return 0 if known is None else known.body.timestamp_ms
