"""Turns a secure connection into a member link: HELLO, non-member handling, chain catch-up and probes.

If the peer ID belongs to a known member, both sides send HELLO. The link is then established, and is used for
announcements, anti-entropy and probes.

If the peer ID is unknown, the side that dialled sends HELLO first. The other side waits up to 10 s for a HELLO or a
join request. What happens next depends on the peer's HELLO:

- For another protocol version, the node sends a refusal that names the supported version.
- For another federation, the node sends a refusal and stops dialling the peer.
- For a release that is too old, the node sends a refusal that names both versions. This applies to members too.
- For this federation with a longer chain, the node fetches the new blocks, which may admit the peer.
- For a member's next term, the node waits for the peer's certificate (see `Admission`).

A peer that is still not a member after that is refused.

The transport has authenticated the peer ID, so HELLO only reports each side's chain and state.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial

from consensus.admission import JoinRequest
from consensus.blocks import MAX_BLOCK, Block
from consensus.history import HistoryRecord
from crdt.ops import Author
from mesh.protocol.core.context import Context
from mesh.protocol.core.departures import count_until_departure
from mesh.protocol.core.notices import (
    DialsDue,
    HeartbeatReceived,
    HelloHeard,
    LinkClosed,
    Linked,
    MemberGone,
    NeighboursChanged,
    PingMissed,
    PingsDue,
    Probed,
)
from mesh.protocol.core.reachability import quorate
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.core.versions import outdated
from mesh.protocol.discovery.old_peers import OldPeers
from mesh.protocol.discovery.state_sync import CHAIN_BYTES, StateSync
from mesh.protocol.effects import Excuse, RecordKind, Trust
from mesh.protocol.events import DialFailed, PeerDown, PeerUp
from mesh.protocol.messages import (
    OTHER_SECRET_CODE,
    PROTOCOL_VERSION,
    BlockRecord,
    ChainBlocks,
    ChainRequest,
    HeldRow,
    Hello,
    Ping,
    Refusal,
)
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.releases import FEATURE_NAMES, SOFTWARE, release_of, too_old
from mesh.protocol.trace import TraceKind
from wire import cbor
from wire.errors import Equivocation, ProtocolViolation, RemoteError
from wire.ids import PeerId, SwarmId
from wire.time import Instant, seconds
from wire.types import KIB, Channel, MessageType
from zenmesh.codes import Code, Coded

OTHER_FEDERATION = "other-federation"
NOT_A_MEMBER = "not-a-member"
OTHER_VERSION = "other-version"
TOO_OLD = "too-old"
HOLD_HELLO = seconds(2)  # how long a node that was too old gets to send its HELLO first
LEAST_ANSWER = 4 * KIB  # each answer to a CHAIN_REQUEST costs at least this many bytes of the rate limit


class Handshake(Service):
    """Exchanges HELLO on new links, fetches and serves blocks, and pings the members."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.state_sync = StateSync(context)
        self._old = OldPeers(context)

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {
            MessageType.HELLO: Inbound(Hello, self.on_hello),
            MessageType.REFUSAL: Inbound(Refusal, self.on_refusal),
            MessageType.PING: Inbound(Ping, self.on_ping),
            MessageType.PONG: Inbound(Ping, self.on_pong),
            MessageType.CHAIN_REQUEST: Inbound(ChainRequest, self.on_chain_request),
            MessageType.CHAIN_BLOCKS: Inbound(ChainBlocks, self.on_chain_blocks),
        }

    def notices(self) -> Mapping[type, OnNotice]:
        return {
            PeerUp: self._peer_up,
            PeerDown: self._peer_down,
            DialFailed: self._dial_failed,
            DialsDue: lambda due, now, out: self._context.dialer.tick(now, out),
            PingsDue: self._ping,
            NeighboursChanged: lambda changed, now, out: self._want_neighbours(now),
            HeartbeatReceived: self._check_head,
        }

    def stop(self, now: Instant, out: Outbox) -> None:
        self._context.dialer.save(now, out)

    def warnings(self, now: Instant) -> Iterator[str]:
        if (height := self._context.forked_at) is not None:
            yield Coded(
                Code.CHAIN_FORKED,
                f"two different blocks are certified at height {height}: more members are faulty or compromised than"
                " consensus can tolerate. Stop making decisions, and compare the output of `zenmesh decisions` with"
                " the other operators",
            )
        yield from self._old.warnings(now)

    # links

    def _peer_up(self, event: PeerUp, now: Instant, out: Outbox) -> None:
        context, peer, address, inbound = self._context, event.peer, event.address, event.inbound
        if context.scores.banned(peer, now) and context.swarm_of(peer) is None:
            out.disconnect(peer, "banned")
            return
        if context.links.get(peer) is not None:
            context.dialer.linked(peer, address, inbound, now)  # two dials crossed: the link is already up
            return
        if self._too_many_non_members(peer) or len(context.links) >= context.config.max_links:
            out.disconnect(peer, "too many links", Excuse.NO_ROOM)
            self._make_room(out)
            return
        link = context.links.up(peer, address, inbound, now)
        context.dialer.linked(peer, address, inbound, now)
        self._classify(link)
        out.trace(TraceKind.LINK_UP, peer=peer, inbound=inbound, member=link.swarm is not None)
        if link.swarm is not None:
            out.add(Trust(peer=peer, trusted=True))
        if peer in self._old:
            # Our HELLO would establish the link at its end. It would then discard the refusal and redial immediately.
            context.timers.set(("hello", peer), now + HOLD_HELLO, partial(self._greet_if_open, link))
        elif link.swarm is not None or not inbound:
            self.greet(link, now, out)

    def _greet_if_open(self, link: Link, now: Instant, out: Outbox) -> None:
        if self._context.links.get(link.peer) is link and not link.sent_off:
            self.greet(link, now, out)

    def _peer_down(self, event: PeerDown, now: Instant, out: Outbox) -> None:
        link = self._context.links.down(event.peer)
        self._context.dialer.closed(event.peer, link is not None and link.established, event.reason, now)
        if link is not None:
            out.trace(TraceKind.LINK_DOWN, peer=event.peer, reason=event.reason)
            out.notify(LinkClosed(link))

    def _dial_failed(self, event: DialFailed, now: Instant, out: Outbox) -> None:
        out.trace(TraceKind.DIAL_FAILED, peer=event.peer, address=event.address, cause=event.cause)
        if event.final:
            self._context.dialer.failed(event.peer, event.cause, now)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        assert link.hello is not None, "expected a link that has completed its handshake"
        self._context.dialer.note_version(link.peer, release_of(link.hello.software))
        self._context.dialer.established(link.peer)

    def greet(self, link: Link, now: Instant, out: Outbox) -> None:
        """Send HELLO, once per link."""
        if link.greeted:
            return
        link.greeted, link.greeted_at = True, now
        context = self._context
        if context.me.term > 1 and context.me.certificate and not context.chain.belonged(context.me.peer):
            self._introduce(link, out)
        hello = Hello(
            protocol_version=PROTOCOL_VERSION,
            federation=context.federation,
            swarm=context.me.swarm,
            term=context.me.term,
            boot_nonce=context.me.boot_nonce,
            epoch=context.chain.epoch,
            height=context.chain.height,
            state_root=context.replica.root(),
            wall_ms=context.wall_ms(now),
            yours=self._held_of(link.swarm),
            name=context.me.name,
            software=SOFTWARE,
            features=FEATURE_NAMES,
        )
        out.send(link.peer, Channel.PRIORITY, MessageType.HELLO, hello)

    def _introduce(self, link: Link, out: Outbox) -> None:
        """Identify this node to the peer by sending its root-signed certificate in a join request.

        This is needed if the node's home was recreated and the chain does not list the node yet.
        """
        me, federation = self._context.me, self._context.federation
        request = JoinRequest(federation, None, me.certificate, None, self._context.config.rules, SOFTWARE)
        out.send(link.peer, Channel.JOIN, MessageType.JOIN_REQUEST, request)

    def on_hello(self, link: Link, hello: Hello, now: Instant, out: Outbox) -> None:
        """Handle a HELLO, and establish the link if the peer is a member."""
        context = self._context
        if hello.protocol_version != PROTOCOL_VERSION:
            rule = f"this node uses protocol version {PROTOCOL_VERSION}, not {hello.protocol_version}"
            self.refuse(link, OTHER_VERSION, f"{rule}: upgrade the older node", out)
            return
        if hello.federation != context.federation:
            self.refuse(link, OTHER_FEDERATION, "this node belongs to another federation", out)
            return
        if self._refuse_if_too_old(link, hello, now, out):
            return
        link.shows(hello.height, context.chain.height)
        if link.swarm is not None and hello.swarm != link.swarm:
            raise ProtocolViolation("the swarm in HELLO does not match this peer's swarm on the chain")
        fresh = link.hello is None
        # The peer reconnected before we noticed the loss, so it has none of our earlier messages.
        should_resend = not fresh and now >= link.greeted_at + context.config.stranger_deadline // 2
        context.links.heard(link, hello)
        if should_resend or (fresh and link.greeted_early):
            link.greeted = False  # send HELLO again: a joiner ignores one that comes too early
        if hello.height > context.chain.height:
            self.request_chain(link, out)
        elif link.swarm is None and hello.height < context.chain.height and self._was_queen(link.peer):
            self.greet(link, now, out)  # the peer sees our height, and fetches the blocks that exclude it
            return
        elif link.swarm is None and self._may_return(hello):
            return  # its certificate is on its way
        elif link.swarm is None:
            self.refuse(link, NOT_A_MEMBER, "the connecting node is not a member of this federation", out)
            return
        self.greet(link, now, out)
        if link.established:
            out.notify(HelloHeard(link))
        if (fresh or should_resend) and link.established:
            out.notify(Linked(link))

    def _refuse_if_too_old(self, link: Link, hello: Hello, now: Instant, out: Outbox) -> bool:
        context, peer = self._context, link.peer
        who = "the connecting node" if link.swarm is None else context.name_of_peer(peer)
        if not (reason := too_old(hello.software, who, context.me.name)):
            self._old.discard(peer)
            return False
        if link.swarm is not None:
            self._old.add(peer, hello.software, now)
            context.dialer.note_version(peer, release_of(hello.software))
        context.dialer.refused(peer, reason)
        self.refuse(link, TOO_OLD, reason, out)
        return True

    def _was_queen(self, peer: PeerId) -> bool:
        """A replaced queen counts too: it would keep accepting and running tasks unless it received that block."""
        return self._context.chain.belonged(peer) or peer in self._context.successors()

    def _may_return(self, hello: Hello) -> bool:
        """Return True if the peer claims to be a member's queen, in a term that the chain has not reached yet."""
        member = self._context.chain.member(SwarmId(hello.swarm))
        return member is not None and hello.term > member.term

    def refuse(self, link: Link, code: str, reason: str, out: Outbox) -> None:
        """Send a REFUSAL with the reason, unless one was already sent, and close the link."""
        if link.sent_off:
            return
        link.sent_off = True
        out.send(link.peer, Channel.PRIORITY, MessageType.REFUSAL, Refusal(code=code, reason=reason))
        out.disconnect(link.peer, code)

    def on_refusal(self, link: Link, refusal: Refusal, now: Instant, out: Outbox) -> None:
        """Log the peer's reason for closing the link.

        A second refusal on the same link raises ProtocolViolation, so that a peer cannot flood the log.
        """
        if refusal.code == OTHER_SECRET_CODE and link.established:  # the link stays open
            return
        if link.refused:
            raise ProtocolViolation("received a second REFUSAL on the same link")
        link.refused = True
        self._context.dialer.refused(link.peer, refusal.reason)
        out.trace(TraceKind.LINK_DOWN, peer=link.peer, reason=f"refused: {refusal.code}: {refusal.reason}")

    # the chain

    def request_chain(self, link: Link, out: Outbox) -> None:
        """Ask the peer on `link` for the blocks that are missing from this node's chain."""
        out.send(link.peer, Channel.MESH, MessageType.CHAIN_REQUEST, self.state_sync.request(link.peer))

    def _check_head(self, received: HeartbeatReceived, now: Instant, out: Outbox) -> None:
        """Check whether a heartbeat indicates a fork.

        If the heartbeat's chain head differs from our block at the same height, request the sender's block.
        """
        beat = received.beat
        link = self._context.links.of_swarm(SwarmId(beat.swarm))
        if link is not None and self._context.chain.contradicted(beat.height, beat.chain_head):
            out.send(link.peer, Channel.MESH, MessageType.CHAIN_REQUEST, ChainRequest(beat.height))

    def on_chain_request(self, link: Link, request: ChainRequest, now: Instant, out: Outbox) -> None:
        """Serve blocks to members and former members. The chain is private, because it has the proposals' details.

        Anyone else is ignored without a penalty: it may have joined in a block that this node has not received yet.
        """
        if link.swarm is not None or link.has_root_key or self._was_queen(link.peer):
            self._answer(link, request, now, out)

    def _answer(self, link: Link, request: ChainRequest, now: Instant, out: Outbox) -> None:
        """Answer a chain request, subject to a rate limit because responses are large.

        Above the limit the response is delayed, and only the peer's latest request is answered.
        """
        if self._context.links.get(link.peer) is not link:
            return
        if wait := link.blocks.wait(now):
            later = partial(self._answer, link, request)
            self._context.timers.set(("blocks", link.peer), now + wait, later)
            return
        course = [] if self._departed_swarm(link) else self.state_sync.course(request)
        size = self._send_records(link, course, out) if course else self.send_blocks(link, request.from_height, out)
        link.blocks.spend(LEAST_ANSWER + size, now)

    def send_blocks(self, link: Link, from_height: int, out: Outbox) -> int:
        """Send as many blocks as fit into one message, and return their size in bytes."""
        blocks = self._context.chain.blocks(from_height, CHAIN_BYTES)
        if swarm := self._departed_swarm(link):
            count = count_until_departure(self._context.chain, swarm, link.peer, max(from_height, 1), len(blocks))
            del blocks[count:]
        return self._send_records(link, [HistoryRecord(block, certificate) for block, certificate in blocks], out)

    def _departed_swarm(self, link: Link) -> SwarmId | None:
        """Return the peer's swarm if either was removed. An expired machine of a fleet may still return."""
        membership = self._context.chain.state.membership
        former = () if link.swarm or link.has_root_key else membership.everyone.values()
        for one in former:
            may_return = one.peer == link.peer and membership.has_expired(one.swarm)
            if not may_return and any(term.peer == link.peer for term in one.terms.values()):
                return one.swarm
        return None

    def _send_records(self, link: Link, records: list[HistoryRecord], out: Outbox) -> int:
        blocks = tuple(BlockRecord(*record) for record in records)
        news = ChainBlocks(height=self._context.chain.height, blocks=blocks)
        out.send(link.peer, Channel.MESH, MessageType.CHAIN_BLOCKS, news)
        return sum(len(part) for record in records for part in record if part is not None)

    def on_chain_blocks(self, link: Link, message: ChainBlocks, now: Instant, out: Outbox) -> None:
        """Append the received blocks. Reject a peer that has sent its whole chain and is still not a member."""
        if self._append(link, message, out):
            out.grew = True
            self.chain_grew(now, out)  # the blocks may admit their sender
        if link.height <= self._context.chain.height and link.swarm is None and link.hello is not None:
            self.refuse(link, NOT_A_MEMBER, "the connecting node is not a member of this federation", out)

    def _append(self, link: Link, message: ChainBlocks, out: Outbox) -> bool:
        """Append and persist new blocks, and return whether the chain grew.

        If there is a gap before the received blocks, the missing blocks are requested. Raises RemoteError if the
        first new block is invalid. If a later block is invalid, the sender is penalized and the blocks before it are
        kept.
        """
        chain = self._context.chain
        link.shows(message.height, chain.height)
        if self.state_sync.concerns(link.peer, message):
            grew, more = self.state_sync.take(link.peer, message, out)
            if more:
                self.request_chain(link, out)
            return grew
        grew = False
        first = cbor.decode_as(message.blocks[0].block, Block, MAX_BLOCK).height if message.blocks else 0
        if first > chain.height + 1:
            self.request_chain(link, out)
            return False
        for record in message.blocks:
            try:
                appended = chain.append(record.block, record.certificate)
            except Equivocation as fork:
                self._report_fork(link, record, fork, out)
                return grew
            except RemoteError as error:
                if not grew:
                    raise
                out.blame(link.peer, error.offence, error.detail)
                return True
            if appended:
                out.persist(RecordKind.BLOCK, cbor.encode_struct(record))
                out.trace(TraceKind.BLOCK_APPLIED, height=chain.height, epoch=chain.epoch)
                grew = True
                link.ahead_since = link.last_heard
            if outdated(self._context):
                return grew
        if grew and link.height > chain.height:
            self.request_chain(link, out)
        return grew

    def _report_fork(self, link: Link, record: BlockRecord, fork: Equivocation, out: Outbox) -> None:
        """Report a fork: two certified blocks at the same height.

        A fork means that more members are Byzantine than the protocol tolerates, and only the operators can choose
        between the chains. The peer that sent the conflicting block is not penalized.
        """
        height = cbor.decode_as(record.block, Block, MAX_BLOCK).height
        if self._context.forked_at is None:
            self._context.forked_at = height
            shown_by = link.peer if link.swarm is None else self._context.name_of(link.swarm)
            out.trace(TraceKind.CHAIN_FORKED, height=height, shown_by=shown_by, detail=fork.detail)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Reclassify each link as a member or non-member link after the chain has changed."""
        context = self._context
        context.dialer.know_backups(PeerId(one.peer) for member in context.chain.members() for one in member.backups)
        self._want_neighbours(now)
        for link in context.links.all():
            swarm = context.swarm_of(link.peer)
            was = link.swarm
            if (swarm, self._queen(link.peer)) == (was, link.queen):
                continue
            self._classify(link)
            if swarm == was:
                continue
            out.add(Trust(peer=link.peer, trusted=swarm is not None))
            if swarm is None:
                context.links.wait_on(link, now)  # the peer gets time to read the blocks that removed it
                self.send_blocks(link, link.height + 1, out)
                if link.hello is not None:
                    out.notify(MemberGone(link))
            elif was is None:
                link.greeted_early = link.hello is None
                self.greet(link, now, out)
                if link.hello is not None:
                    out.notify(Linked(link))

    # probes

    def _ping(self, notice: PingsDue, now: Instant, out: Outbox) -> None:
        """Send the pings that are due, and close links that have timed out.

        A link times out if it stops answering pings, if its peer never sends HELLO, or if its peer is still not a
        member at the deadline.
        """
        context = self._context
        due, lost = context.links.due_pings(now)
        for link in due:
            out.send(link.peer, Channel.PRIORITY, MessageType.PING, self._probe(link, link.ping_nonce, now))
            if link.missed:
                out.notify(PingMissed(link))
        for link in lost:
            out.disconnect(link.peer, f"no response to {link.missed} probes", Excuse.SILENCE)
        for link in context.links.overdue(now):
            if link.swarm is not None:
                context.links.wait_on(link, now)
                out.disconnect(
                    link.peer,
                    "timed out waiting for HELLO, which may have been dropped because a channel's queue was full",
                    Excuse.SILENCE,
                )
            else:
                context.counters["strangers_timed_out"] += 1
                self.refuse(link, NOT_A_MEMBER, "timed out waiting for a member's HELLO or a join request", out)
                context.links.down(link.peer)
                context.dialer.closed(link.peer, False, "did not receive a member's HELLO", now)

    def on_ping(self, link: Link, ping: Ping, now: Instant, out: Outbox) -> None:
        self._context.links.pinged(link, now)
        out.send(link.peer, Channel.PRIORITY, MessageType.PONG, self._probe(link, ping.nonce, now))
        self._compare(link, ping, now, out)
        out.notify(Probed(link, ping.state_root, pong=False))

    def on_pong(self, link: Link, pong: Ping, now: Instant, out: Outbox) -> None:
        if not self._context.links.pong(link, pong, self._context.wall_ms(now), now):
            self._context.counters["late_pongs"] += 1  # a late response is not penalized
        self._compare(link, pong, now, out)
        out.notify(Probed(link, pong.state_root, pong=True))

    def _compare(self, link: Link, probe: Ping, now: Instant, out: Outbox) -> None:
        news = probe.height > max(link.height, self._context.chain.height)
        link.shows(probe.height, self._context.chain.height)
        link.quorate = probe.quorate
        if news:
            self.request_chain(link, out)
        self._repair(link, probe, now, out)

    def _repair(self, link: Link, probe: Ping, now: Instant, out: Outbox) -> None:
        for kind, payload in link.declarations.repair(probe, now).items():
            out.send(link.peer, Channel.MESH, kind, payload)

    def _probe(self, link: Link, nonce: int, now: Instant) -> Ping:
        context = self._context
        return Ping(
            nonce=nonce,
            wall_ms=context.wall_ms(now),
            height=context.chain.height,
            state_root=context.replica.root(),
            quorate=quorate(context, now),
            declarations=link.declarations.checksum(),
        )

    def _want_neighbours(self, now: Instant) -> None:
        context, wanted = self._context, self._wanted()
        context.dialer.know_voters(member.peer for member in context.chain.members() if member.certified_weight)
        context.dialer.want(wanted, now)
        context.links.wanted = min(len(wanted), context.config.full_mesh)  # any further neighbours are offline

    def _wanted(self) -> list[PeerId]:
        chain = self._context.chain
        if self._context.has_left():
            return []
        swarms = [*self._context.neighbours(), self._context.me.swarm]  # a backup keeps a link with its own queen
        members = (chain.member(swarm) for swarm in swarms)
        return [m.peer for m in members if m is not None and m.peer != self._context.me.peer]

    def _queen(self, peer: PeerId) -> bool:
        return self._context.chain.member_by_peer(peer) is not None

    def _classify(self, link: Link) -> None:
        """Look up in the chain which swarm a link belongs to, and whether its peer is the queen."""
        self._context.links.belongs(link, self._context.swarm_of(link.peer), self._queen(link.peer))

    def _held_of(self, swarm: SwarmId | None) -> HeldRow | None:
        """Return the head of this node's copy of the swarm's log.

        Each term has its own log. This uses the latest term for which this node has any entries.
        """
        member = self._context.chain.member(swarm) if swarm is not None else None
        newest = self._context.replica.row(Author(member.swarm, member.term)) if member is not None else None
        if newest is None:  # we hold nothing of the current term yet
            rows = [row for row in self._context.replica.rows() if row.swarm == swarm]
            newest = max(rows, key=lambda row: row.term, default=None)
        if newest is None:
            return None
        return HeldRow(swarm=newest.swarm, term=newest.term, seq=newest.seq, head=newest.hash)

    def _make_room(self, out: Outbox) -> None:
        """Free a slot by closing the oldest link to a member that is not a neighbour.

        That member will reconnect later.
        """
        neighbours = frozenset(self._context.neighbours())
        visitor = next((link for link in self._context.links.members() if link.swarm not in neighbours), None)
        if visitor is not None:
            out.disconnect(visitor.peer, "closed to make room for another connection", Excuse.NO_ROOM)

    def _too_many_non_members(self, peer: PeerId) -> bool:
        context = self._context
        is_non_member = context.swarm_of(peer) is None
        return is_non_member and len(context.links.non_members()) >= context.config.max_strangers
