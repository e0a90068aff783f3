"""Anti-entropy: opens sync sessions with peers, and applies the batches that arrive.

A session compares version vectors with one peer and transfers what either side lacks (`crdt.sync`). A session is
opened when a HELLO message or a probe reports a different state root (`mesh.protocol.replication.sync_scheduler`), or
when a batch arrives without its predecessors. Every `sync_round` the node also asks a few random members for their
state roots, and opens a session with each member whose root differs. Batches sent directly or by gossip are the fast
path; sessions repair any loss.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import cast

from crdt.batch import parse as parse_batch
from crdt.fork import parse as parse_fork
from crdt.ops import Author
from crdt.replica import Receipt, ReceiptStatus
from crdt.sync.session import BatchAccepted, ForkFound, SnapshotInstalled, SyncEvent, SyncSession
from crdt.sync.shares import Shares
from crdt.sync.staging import Staging
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import HeartbeatReceived, LinkClosed, Probed
from mesh.protocol.core.service import Gossip, Inbound, OnNotice, Service
from mesh.protocol.effects import Publish, RecordKind, SaveFile, Send
from mesh.protocol.messages import Held, HeldRow
from mesh.protocol.outbox import Outbox, pack
from mesh.protocol.peers.links import Link
from mesh.protocol.replication.own_log_check import OwnLogCheck
from mesh.protocol.replication.slow_peers import SlowPeers
from mesh.protocol.replication.sync_scheduler import SyncScheduler
from mesh.protocol.topics import state_topic
from mesh.protocol.trace import TraceKind
from wire.errors import Offence, ProtocolViolation
from wire.ids import PeerId, SwarmId
from wire.time import Instant
from wire.types import KIB, Channel, MessageType
from zenmesh import results


def owner_file(author: Author) -> str:
    """Return the file name of an owner log's snapshot in the store."""
    return f"owner-{author.swarm.hex()}-{author.term}"


TIMER = "anti-entropy"
LEAST_MESSAGE = 4 * KIB  # minimum bytes charged per session message
_SESSION = [kind for kind in MessageType if MessageType.SYNC_HELLO <= kind <= MessageType.SYNC_HEADER]
_DATA = (
    MessageType.SYNC_BATCHES,
    MessageType.SYNC_SNAPSHOT,
    MessageType.SYNC_ENTRIES,
    MessageType.SYNC_TREE,
    MessageType.SYNC_HEADER,
)


@dataclass(slots=True)
class _Active:
    """An open sync session. It times out unless data flows in either direction; keep-alive messages do not count."""

    session: SyncSession
    begun: Instant
    progress_at: Instant
    gained_at: Instant = 0  # when it last received data, or was opened by this node
    received: int = 0  # bytes since the last snapshot was written


class AntiEntropy(Service):
    """Runs this node's sync sessions, and applies the batches that arrive outside them."""

    def __init__(self, context: Context, own_log: OwnLogCheck) -> None:
        self._context = context
        self._own_log = own_log
        self._active: dict[PeerId, _Active] = {}
        self._staging = Staging()
        self._shares = Shares()
        # for each log that a session is fetching: the sequence number that another peer has, and that peer
        self._offers: dict[Author, tuple[int, PeerId]] = {}
        self._slow_peers = SlowPeers()
        self._slow: dict[PeerId, None] = {}  # slow peers: their logs may also be fetched from others
        self._nonce = context.started
        self._pause_until: dict[PeerId, Instant] = {}
        self.scheduler = SyncScheduler(context.config)
        self._finished: dict[PeerId, None] = {}
        self._cut_in: int | None = None  # the epoch in which logs were last cut
        self._next_round: Instant = context.started + context.config.profile.sync_round

    def messages(self) -> Mapping[MessageType, Inbound]:
        session = {kind: Inbound(bytes, partial(self.on_message, kind)) for kind in _SESSION}
        return {MessageType.BATCH: Inbound(bytes, self.on_batch), **session}

    def gossip(self) -> Mapping[MessageType, Gossip]:
        replica = self._context.replica
        return {
            MessageType.BATCH: Gossip(
                lambda raw: replica.verify_header(parse_batch(raw).signed), partial(self.on_batch, None)
            ),
            MessageType.FORK: Gossip(lambda raw: replica.verify_fork(parse_fork(raw)), self.on_fork),
        }

    def notices(self) -> Mapping[type, OnNotice]:
        return {
            Probed: lambda probed, now, out: self.compare_root(probed.link.peer, probed.state_root, now),
            LinkClosed: lambda closed, now, out: self.peer_down(closed.link.peer),
            HeartbeatReceived: self._on_heartbeat,
        }

    def begin(self, now: Instant, out: Outbox) -> None:
        self._set_timer()

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Truncate the logs of ended terms after their last valid batch.

        Ending a term always starts a new epoch, so this runs only once per epoch.
        """
        if self._cut_in == self._context.chain.epoch:
            return
        self._cut_in = self._context.chain.epoch
        for author in list(self._context.replica.logs):
            self._context.replica.enforce_cut(author)

    def status(self, now: Instant) -> Mapping[str, object]:
        context, (received, expected) = self._context, self.progress()
        vector: dict[str, results.LogHead] = {  # rows ascend by term, so each swarm's newest stays
            context.name_of(row.swarm): {
                "term": row.term,
                "seq": row.seq,
                "head": row.hash.hex(),
                "state": cast(results.LogState, row.flag.name),
            }
            for row in context.replica.rows()
        }
        return {
            "state_root": context.replica.root().hex(),
            "version_vector": vector,
            "sync": results.Sync(received=received, expected=expected),
        }

    # the fast path

    def on_batch(self, source: Link | None, batch: bytes, now: Instant, out: Outbox) -> None:
        """Apply a batch that arrived outside a session.

        `source` is the link on which the batch arrived, or None if it arrived by gossip.
        """
        context = self._context
        receipt = context.replica.receive(batch)
        if source is not None:
            self._check_sender(source, receipt, now, out)
        match receipt.status:
            case ReceiptStatus.APPLIED:
                out.persist(RecordKind.BATCH, batch)
                self._applied(receipt.author, receipt.seq, out)
            case ReceiptStatus.GAP | ReceiptStatus.HELD:
                link = context.links.of_swarm(receipt.author.swarm) or source
                if link is not None:
                    self._offer(receipt.author, receipt.seq, link.peer)
            case ReceiptStatus.FORKED:
                self._forked(receipt, out)
            case ReceiptStatus.DUPLICATE | ReceiptStatus.FENCED | ReceiptStatus.MASKED:
                context.counters[f"batches_{receipt.status}"] += 1
        if source is not None and receipt.status in (ReceiptStatus.APPLIED, ReceiptStatus.DUPLICATE):
            self._acknowledge(source, receipt.author, out)

    def _check_sender(self, source: Link, receipt: Receipt, now: Instant, out: Outbox) -> None:
        """Penalize the sender of a batch if the batch is a replay or is dated in the future.

        Outside sync sessions, an honest member sends only its own batches, once each and in order. So a duplicate is
        a replay if another swarm wrote it, or if the sender has already sent the same or a later batch on this link.

        A future timestamp is penalized only once per link, because the peer may be honest but have a fast clock. A
        future-dated write has no effect until its timestamp is reached.
        """
        author, place = receipt.author, (receipt.author.term, receipt.seq)
        own = source.swarm == author.swarm
        if receipt.status is ReceiptStatus.DUPLICATE and (not own or place <= source.newest_batch):
            out.blame(source.peer, Offence.REPLAY, f"batch {receipt.seq} was replayed")
        early = receipt.status is ReceiptStatus.APPLIED and self._context.ahead_ms(author, now) > 0
        if early:
            self._context.counters["batches_early"] += 1
        if early and not source.early:
            source.early = True
            out.blame(source.peer, Offence.FUTURE_CLOCK, f"batch {receipt.seq} has a timestamp in the future")
        if own:
            source.newest_batch = max(source.newest_batch, place)

    def on_fork(self, proof: bytes, now: Instant, out: Outbox) -> None:
        """Apply a fork proof that arrived on a link or by gossip."""
        receipt = self._context.replica.receive_fork(proof)
        if receipt.status is ReceiptStatus.FORKED:
            self._forked(receipt, out)

    def _applied(self, author: Author, seq: int, out: Outbox) -> None:
        self._context.counters["batches_applied"] += 1
        name = self._context.name_of(author.swarm)
        out.trace(TraceKind.BATCH_APPLIED, swarm=name, term=author.term, seq=seq)

    def _forked(self, receipt: Receipt, out: Outbox) -> None:
        """Persist, publish and trace a new fork proof."""
        assert receipt.proof is not None, "a FORKED receipt must include its proof"
        context = self._context
        out.persist(RecordKind.FORK, receipt.proof)
        message = pack(MessageType.FORK, receipt.proof)
        out.add(Publish(topic=state_topic(context.federation), message=message))
        out.trace(TraceKind.FORK_FOUND, swarm=context.name_of(receipt.author.swarm), seq=receipt.seq)
        context.counters["forks_found"] += 1
        member = context.chain.member(receipt.author.swarm)
        if member is not None and member.term == receipt.author.term and member.swarm != context.me.swarm:
            out.blame(
                PeerId(member.peer), Offence.FORK, f"signed two different batches with sequence number {receipt.seq}"
            )

    def _acknowledge(self, source: Link, author: Author, out: Outbox) -> None:
        """Send HELD with the head of our copy of a log, if `source` is the link to that log's author."""
        head = self._context.replica.head(author)
        if source.swarm == author.swarm and head is not None:
            row = HeldRow(swarm=author.swarm, term=author.term, seq=head.seq, head=head.hash)
            message = pack(MessageType.HELD, Held(rows=(row,)))
            out.add(Send(peer=source.peer, channel=Channel.MESH, message=message, can_wait=True))

    # sessions

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Schedule a sync session on a new link if the peer's state root differs from ours.

        A session is also scheduled if the peer's HELLO contradicts this node's own log, so that the peer can prove
        its claim.
        """
        assert link.hello is not None, "a link must have received HELLO before it is established"
        assert link.swarm is not None, "an established link must belong to a member"
        informed = link.queen or link.swarm == self._context.me.swarm
        if informed and self._own_log.answer(link.swarm, link.hello.yours):
            self.want(link.peer)
        elif link.hello.state_root == self._context.replica.root():
            self.agrees(link.peer)
        else:
            self.differs(link, link.hello.state_root, now)

    def _on_heartbeat(self, received: HeartbeatReceived, now: Instant, out: Outbox) -> None:
        """Sync with a swarm whose heartbeat shows that its log is longer than our copy."""
        context, swarm = self._context, SwarmId(received.beat.swarm)
        link, head = context.links.of_swarm(swarm), context.replica.head(context.author_of(swarm))
        if link is not None and received.beat.seq > (head.seq if head else 0):
            self.want(link.peer)

    def agrees(self, peer: PeerId) -> None:
        """Note that `peer` has the same state root, so no session is needed."""
        if not self._active:
            self._shares.settle()
        self._finished[peer] = None

    def want(self, peer: PeerId) -> None:
        """Open a session with `peer` as soon as the limits allow, regardless of its state root."""
        self.scheduler.certain(peer)
        self._set_timer()

    def differs(self, link: Link, root: bytes, now: Instant) -> None:
        """Schedule a session with a peer whose HELLO had a different state root.

        The session is cancelled if the roots match before it starts.
        """
        self.scheduler.differs(link.peer, root, now, patient=link.inbound)
        self._set_timer()

    def compare_root(self, peer: PeerId, root: bytes, now: Instant) -> None:
        """Compare the state root from a peer's probe with ours, and schedule a session if they keep differing."""
        own = self._context.replica.root()
        self.scheduler.probe(peer, root, own, now)
        if root == own:
            self.agrees(peer)
        self._set_timer()

    def on_message(self, code: int, link: Link, payload: bytes, now: Instant, out: Outbox) -> None:
        """Handle a sync session message.

        A peer may claim that its copy of this node's log conflicts with ours. If the session ends without proof of
        such a claim, the claim is dropped.
        """
        try:
            if self._receive(code, link, payload, now, out) and link.swarm is not None:
                self._own_log.void(link.swarm)
        finally:
            self._set_timer()

    def _receive(self, code: int, link: Link, payload: bytes, now: Instant, out: Outbox) -> bool:
        """Pass a message to the peer's session. Return True if this finishes the session."""
        active = self._active.get(link.peer) or self._prepared(link.peer, now)
        active.received += len(payload)
        if code in _DATA:
            active.progress_at = active.gained_at = now
            self._slow_peers.brought(link.peer, len(payload))
        try:
            events = active.session.receive_message(code, payload)
        except Exception:
            self._close(link.peer, now)
            raise
        if not active.session.met and link.peer not in self._active:  # a stray message of a closed session
            self._context.counters["sync_strays"] += 1
            return False
        self._active[link.peer] = active
        for event in events:
            self._act_on(event, out)
        for author in dict.fromkeys(event.author for event in events if not isinstance(event, ForkFound)):
            self._acknowledge(link, author, out)
            if author in self._offers:
                self._offer(author, *self._offers.pop(author))
        if written := sum(len(event.blob) for event in events if isinstance(event, SnapshotInstalled)):
            self._charge(link, active, written, now)
        if active.session.failure is not None:
            self._close(link.peer, now)
            raise active.session.failure
        return self._advance_session(link, active, now, out)

    def _advance_session(self, link: Link, active: _Active, now: Instant, out: Outbox) -> bool:
        """Send the session's pending messages. Return True if the session has finished."""
        if self._active.get(link.peer) is not active:
            return False  # it was closed while the peer had to wait
        if self._pump(link, active, now, out):
            active.progress_at = now
        if active.session.finished:
            self.scheduler.ended(link.peer, active.session.futile, now)
            self._finish(link, now, out)
        return active.session.finished

    def _charge(self, link: Link, active: _Active, written: int, now: Instant) -> None:
        """Charge the disk writes caused by a peer's sync session to that peer's rate limit.

        Only bytes written in excess of the bytes received are counted. Raises ProtocolViolation if the peer keeps
        causing large writes with small messages.
        """
        link.writes.spend(max(0, written - active.received), now)
        active.received = 0
        if link.writes.wait(now):
            self._close(link.peer, now)
            raise ProtocolViolation("the peer's small sync messages are causing excessive disk writes", Offence.FLOOD)

    def _act_on(self, event: SyncEvent, out: Outbox) -> None:
        match event:
            case BatchAccepted(author=author, seq=seq, batch=batch):
                out.persist(RecordKind.BATCH, batch)
                self._applied(author, seq, out)
            case SnapshotInstalled(author=author, seq=seq, blob=blob):
                out.add(SaveFile(name=owner_file(author), data=blob))
                name = self._context.name_of(author.swarm)
                out.trace(TraceKind.SNAPSHOT_INSTALLED, swarm=name, term=author.term, seq=seq)
            case ForkFound(receipt=receipt):
                self._forked(receipt, out)

    def _finish(self, link: Link, now: Instant, out: Outbox) -> None:
        left = self._close(link.peer, now)
        if not left:
            self._finished[link.peer] = None
        self._context.counters["sync_sessions"] += 1
        out.trace(TraceKind.SYNC_FINISHED, peer=link.peer)

    def in_step(self) -> bool:
        """Whether this node is in sync with the federation.

        This requires that the node is admitted, that its own log is confirmed, and that it has synced with a
        connected member or is the only member.
        """
        context = self._context
        compared = any(map(context.links.is_established, self._finished)) or context.population() == 1
        return compared and self._own_log.confirmed and context.admitted()

    def has_synced_with(self, peer: PeerId) -> bool:
        """Whether this node has caught up with `peer` since the current link to `peer` was established."""
        return peer in self._finished

    def progress(self) -> tuple[int, int]:
        """Return the number of batches received since this node was last in sync, and the total number expected."""
        received, expected = self._shares.progress(self._context.replica)
        return (received, expected) if self._active or received < expected else (0, 0)

    def peer_down(self, peer: PeerId) -> None:
        """End the session with `peer` and forget its state, because its link is gone."""
        self._end(peer)
        self._pause_until.pop(peer, None)
        self.scheduler.forget(peer)
        self._finished.pop(peer, None)
        self._set_timer()

    def tick(self, now: Instant, out: Outbox) -> None:
        """Close stalled sync sessions, start the sessions that are due, and run the periodic sync round.

        This may also schedule immediate pings.
        """
        config = self._context.config
        for peer, active in list(self._active.items()):
            if now >= active.progress_at + config.sync_deadline:
                self._close(peer, now)
                self.want(peer)
        if now >= self._next_round:
            self._next_round = now + config.profile.sync_round
            peers = [link.peer for link in self._context.links.members()]
            for peer in self._context.rng.sample(peers, config.sync_fanout):
                self._ask(peer, now)
        if self.scheduler and now >= self._slot_free_at():
            for peer in self.scheduler.settled(self._context.replica.root(), now):
                self.agrees(peer)
            for peer in self.scheduler.wanted() if now >= self.scheduler.earliest() else ():
                if now < self._slot_free_at():
                    break
                self._start_wanted(peer, now, out)
        if self._active and now >= self._slow_peers.ends:
            slow = self._slow_peers.judge({peer: active.begun for peer, active in self._active.items()}, now)
            for peer in slow if self._offers else ():
                self._slow[peer] = None
                self._close(peer, now)
        self._set_timer()

    def _set_timer(self) -> None:
        self._context.timers.set(TIMER, self._next_due(), self.tick)

    def _next_due(self) -> Instant:
        config = self._context.config
        if not self._active and not self.scheduler:
            return self._next_round
        soonest = min(self._next_round, self._slow_peers.ends) if self._active else self._next_round
        for active in self._active.values():
            soonest = min(soonest, active.progress_at + config.sync_deadline)
        return min(soonest, max(self._next_opening(soonest), self._slot_free_at()))

    def _slot_free_at(self) -> Instant:
        """Return the earliest time at which the limit on concurrent sync sessions allows a new session.

        Stalled sessions do not count towards the limit.
        """
        config = self._context.config
        ends = sorted(active.gained_at + config.sync_stall for active in self._active.values() if active.gained_at)
        return ends[-config.sync_sessions] if len(ends) >= config.sync_sessions else 0

    def _next_opening(self, soonest: Instant) -> Instant:
        """Return the earliest time at which a pending sync session may start, or `soonest` if that is earlier."""
        scheduler = self.scheduler
        earliest, ripe = scheduler.earliest(), scheduler.ripen()
        if ripe is not None:
            soonest = min(soonest, ripe)
        for peer in scheduler.wanted() if earliest < soonest else ():
            if peer not in self._active:
                opening = max(self._pause_until.get(peer, 0), scheduler.opens(peer))
                soonest = min(soonest, opening)
                if opening <= earliest:
                    break
        return soonest

    def _start_wanted(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        link = self._context.links.get(peer)
        if link is None or not link.established:
            self.scheduler.forget(peer)
            return
        if peer in self._active or now < max(self._pause_until.get(peer, 0), self.scheduler.opens(peer)):
            return
        if self.scheduler.old(peer, now):
            self._ask(peer, now)
            return
        self.scheduler.begun(peer, now)
        self._active[peer] = active = self._prepared(peer, now)
        active.gained_at = now
        out.trace(TraceKind.SYNC_STARTED, peer=peer)
        self._pump(link, active, now, out)

    def _ask(self, peer: PeerId, now: Instant) -> None:
        """Ping `peer` for its current state root, to find out whether a session is needed."""
        self.scheduler.ask(peer, now)
        self._context.links.ask(peer, now)

    def _prepared(self, peer: PeerId, now: Instant) -> _Active:
        """Create a session without registering or starting it."""
        context = self._context
        self._nonce = max(self._nonce + 1, now)
        session = SyncSession(
            context.replica,
            self._staging,
            epoch=context.chain.epoch,
            height=context.chain.height,
            nonce=self._nonce,
            shares=Shares() if peer in self._slow else self._shares,
        )
        return _Active(session, now, now)

    def _pump(self, link: Link, active: _Active, now: Instant, out: Outbox) -> bool:
        """Send the session's messages within the rate limit, and schedule the rest. Return True if any were sent."""
        said = False
        while not (wait := link.served.wait(now)) and (message := active.session.generate_message()) is not None:
            out.add(Send(peer=link.peer, channel=Channel.SYNC, message=message))
            link.served.spend(LEAST_MESSAGE + len(message), now)
            said = True
        if wait:

            def later(now: Instant, out: Outbox) -> None:
                self._advance_session(link, active, now, out)
                self._set_timer()

            self._context.timers.set(("session", link.peer), now + wait, later)
        return said

    def _close(self, peer: PeerId, now: Instant) -> bool:
        """End the sync session with `peer`, and enforce a pause before the next session with that peer.

        Return True if the session skipped any logs because other sessions were fetching them.
        """
        self._pause_until[peer] = now + self._context.config.sync_pause
        return self._end(peer)

    def _end(self, peer: PeerId) -> bool:
        """End the session with `peer`, and ask other peers for the logs that `peer` did not deliver."""
        active = self._active.pop(peer, None)
        if active is None:
            return False
        active.session.end()
        offers, self._offers = self._offers, {}
        for author, offer in offers.items():
            self._offer(author, *offer)
        for author, seq in active.session.left.items():
            self._offer(author, seq, peer)
        return bool(active.session.left)

    def _offer(self, author: Author, seq: int, peer: PeerId) -> None:
        """Record that `peer` has `author`'s log up to `seq`, and sync with `peer` if our copy is shorter.

        If another session is already fetching that log, `peer` is remembered as an alternative source.
        """
        log = self._context.replica.logs.get(author)
        if log is not None and log.seq >= seq:
            return
        if self._shares.free(author):
            self.want(peer)
        else:
            self._offers[author] = max((seq, peer), self._offers.get(author, (0, peer)))
