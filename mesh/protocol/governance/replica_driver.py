"""This node's part in deciding: it drives the replica, and sees that what it submits is ordered.

    a transaction of ours ──TX_SUBMIT──► the leader and the next one; after a while, not ordered: everyone
    PRE_PREPARE, PREPARE, COMMIT, VIEW_CHANGE, NEW_VIEW ──► `consensus.bft.replica` ──► effects, carried out here

Any member submits; those with a vote take part. What is submitted is repeated until the chain shows it or it cannot
be any more. Votes leave on the priority lane, which is heard whatever else a link carries.

A disk that may have forgotten votes, by damage or because it was taken back, makes a replica abstain: it may have
voted on the height after the last that the others know, and called for a higher view than it remembers. So it takes
part again once that height is decided without it, and another epoch has begun, in which none of this counts. Until
then a file on the disk says so to the next start.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from functools import partial

from consensus.bft.effects import Blame, Convict, Decided, Effect, Fetch, Note, Say, Serve, Store, Submit
from consensus.bft.replica import BODIES, Replica
from consensus.bft.votes import Contradiction
from consensus.blocks import MAX_BLOCK, Block, QuarantineTx, TermBumpTx, decode_tx, encode_tx, restore_tx
from mesh.protocol.core.claims import ahead, height_of_many
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import (
    ClockSet,
    VotingChanged,
)
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.core.versions import outdated
from mesh.protocol.discovery.handshake import Handshake
from mesh.protocol.effects import Halt, RecordKind, SaveFile
from mesh.protocol.governance.equivocation import EquivocationDetector
from mesh.protocol.governance.evidence_pool import EvidencePool, culprit
from mesh.protocol.messages import BlockRecord, ChainBlocks
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.replication.own_log_check import FORGOTTEN, FORGOTTEN_FILE, OwnLogCheck, save_doubt
from mesh.protocol.trace import TraceKind
from wire import cbor
from wire.errors import Overloaded, ProtocolViolation, RemoteError, Stale
from wire.ids import Digest, SwarmId, sha256
from wire.time import Instant
from wire.types import Channel, MessageType


class Reach(Enum):
    """Whom a transaction is sent to; where it has to be said again, to all."""

    LEADERS = "of this view and of the next"
    ALL = "all validators"


@dataclass(slots=True)
class _Submitted:
    """A transaction that this node wants ordered."""

    tx: bytes
    reach: Reach


class ReplicaDriver(Service):
    """Consensus, as one node takes part in it."""

    name = "votes"
    only_kind = RecordKind.VOTE

    def __init__(self, context: Context, replica: Replica, handshake: Handshake, own_log: OwnLogCheck) -> None:
        self._context = context
        self._handshake = handshake
        self.replica = replica
        self._submitted: dict[Digest, _Submitted] = {}
        self._served: dict[SwarmId, tuple[int, Instant]] = {}
        self._own_log = own_log
        self.equivocations = EquivocationDetector(context)
        self.evidence = EvidencePool(context)
        self._abstains_until: int | None = None  # a height
        self._abstained: int | None = None  # the epoch of its block
        self._asked_at: Instant | None = None  # since when others could show how far they are
        self._signing = False
        self._remembered = own_log.doubt

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {kind: Inbound(bytes, partial(self.on_message, kind)) for kind in BODIES}

    def notices(self) -> Mapping[type, OnNotice]:
        return {ClockSet: lambda notice, now, out: self._tick(now, out)}

    def end_step(self, now: Instant, out: Outbox) -> None:
        context = self._context
        votes = context.signing and self._signing and not context.abstains
        if not votes or self._remembered is not False or self._own_log.forgetful:
            self.allow(context.signing, now, out)

    def status(self, now: Instant) -> Mapping[str, object]:
        context, replica = self._context, self.replica
        return {
            "consensus": {
                "view": replica.view,
                "leader": context.name_of(replica.leader().swarm),
                "voting": self.voting,
                "pending": replica.pending,
                "submitted": self.submitted,
                "open_proposals": len(context.chain.standing.open),
                "protocol_version": context.chain.standing.protocol_version,
            }
        }

    def warnings(self, now: Instant) -> list[str]:
        return [FORGOTTEN] if self._own_log.forgetful and self.abstaining else []

    # state

    @property
    def voting(self) -> bool:
        """This queen has a vote, and may use it."""
        return self.replica.voting and not self.abstaining

    @property
    def abstaining(self) -> bool:
        """This node does not vote: it may not sign, or its disk may have forgotten what it voted."""
        if not self._signing:
            return True
        if not self._own_log.forgetful:
            return False
        epoch = self._forgotten_epoch()
        return epoch is None or self._context.chain.epoch <= epoch

    def _forgotten_epoch(self) -> int | None:
        """The epoch of the first block that was surely decided without this node; None before there is one. Asked
        for after every event, so its block is read once."""
        until, chain = self._abstains_until, self._context.chain
        if self._abstained is None and until is not None and chain.height >= until:
            held, _ = chain.blocks(max(until, chain.first), 0)[0]
            self._abstained = cbor.decode_as(held, Block, MAX_BLOCK).epoch
        return self._abstained

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        """The safety rules read the votes before the replica was made (`mesh.protocol.node.assembly`)."""
        return kind is RecordKind.VOTE

    def records(self) -> list[tuple[RecordKind, bytes]]:
        return [(RecordKind.VOTE, vote) for vote in self.replica.records()]

    @property
    def submitted(self) -> int:
        """How many transactions of this node wait to be ordered."""
        return len(self._submitted)

    def allow(self, signing: bool, now: Instant, out: Outbox) -> None:
        """This node may sign, or not. Once it may, the others have said how far they are: who may have forgotten
        votes knows from where on it may vote again."""
        self._signing = signing
        if signing and self._own_log.forgetful and self._abstains_until is None and self._caught_up(now):
            self._abstains_until = height_of_many(self._context) + 1
        before, abstaining = self.replica.abstains, self.abstaining
        self.replica.abstain(abstaining)
        self._context.abstains = abstaining
        self._remember(abstaining, out)
        if before != abstaining:
            out.notify(VotingChanged())
        if before and not abstaining:
            self._stepped(self.replica.chain_grew(now, self._context.wall_ms(now)), now, out)

    def _caught_up(self, now: Instant) -> bool:
        """Nobody shows a longer chain, or those who say that theirs is had the time to show it."""
        context = self._context
        self._asked_at = now if self._asked_at is None else self._asked_at
        longer = any(link.height > context.chain.height for link in context.links.members())
        return not longer or now >= self._asked_at + context.config.claim_patience

    def _remember(self, abstaining: bool, out: Outbox) -> None:
        """The next start has to know of votes that may be missing, while one can count: nothing else tells then."""
        votes = self._context.queens_decide and self._context.backup() is None  # a backup has cast none
        lost = self._own_log.doubt_after(self._remembered) if votes and abstaining else False
        if lost != self._remembered:
            self._remembered = lost
            out.add(SaveFile(name=FORGOTTEN_FILE, data=save_doubt(lost)))

    # submitting

    def submit(self, tx: bytes, now: Instant, out: Outbox, reach: Reach = Reach.LEADERS) -> None:
        """Have `tx` ordered; what everybody has to know of goes to all at once. Raises RemoteError when it can be in
        no block that follows."""
        if sha256(tx) in self._submitted:
            return
        self._take_in(tx, now, out)
        self._submitted[sha256(tx)] = _Submitted(tx, reach)
        self._urge(self._submitted[sha256(tx)], now, out)

    def waits(self, tx: bytes) -> bool:
        """`tx` was submitted here, and is neither ordered yet nor refused."""
        return sha256(tx) in self._submitted

    def withdraw(self, tx: bytes) -> None:
        """`tx` is not wanted any more: say it no more, though who heard of it may still order it."""
        self._submitted.pop(sha256(tx), None)
        self._context.timers.cancel(("submit", tx))

    def on_transaction(self, tx: bytes, now: Instant, out: Outbox) -> bool:
        """Another member wants `tx` ordered; False when our state forbids it. That is no offence: the sender may know
        of other blocks, and of other proposals. Raises RemoteError for what no honest one submits."""
        self._accuse([self.equivocations.heard(tx)], now, out)
        if self._restored(tx, now, out):
            return True
        try:
            self._take_in(tx, now, out)
        except Stale:
            self._context.counters["transactions_overtaken"] += 1
        except Overloaded:
            self._context.counters["transactions_refused"] += 1
        except ProtocolViolation:
            self._context.counters["transactions_refused"] += 1
            return False
        return True

    def _restored(self, tx: bytes, now: Instant, out: Outbox) -> bool:
        """The other one of two that vote begins a new term, which nobody but this queen could confirm: she has. What
        anybody knows of their last decisions comes first."""
        context, body = self._context, decode_tx(tx)
        if not isinstance(body, TermBumpTx) or not self._signing or ahead(context, now):
            return False
        try:
            block, certificate = context.chain.propose(
                [restore_tx(body)], context.chain_ms(now), context.me.queen_key
            )
        except RemoteError:
            return False  # it is for a quorum to decide, or cannot be
        context.chain.append(block, certificate)
        self._decided(block, certificate, out, alone=True)
        return True

    def _take_in(self, tx: bytes, now: Instant, out: Outbox) -> None:
        if self.voting:
            self._stepped(self.replica.submit(tx, now, self._context.wall_ms(now)), now, out)

    def _urge(self, submitted: _Submitted, now: Instant, out: Outbox) -> None:
        """Send it to who can order it, and to all the next time."""
        self._retry_at(submitted, now + self._context.links.stretched(self._context.config.submit_retry))
        if submitted.reach is Reach.ALL:
            swarms = self._voters()
        else:
            swarms = [self.replica.leader().swarm, self.replica.leader(1).swarm]
            submitted.reach = Reach.ALL
        self._send(dict.fromkeys(swarms), Channel.MESH, MessageType.TX_SUBMIT, submitted.tx, out)

    def _retry_at(self, submitted: _Submitted, at: Instant) -> None:
        self._context.timers.set(("submit", submitted.tx), at, partial(self._retry, submitted))

    def _retry(self, submitted: _Submitted, now: Instant, out: Outbox) -> None:
        if self._over(submitted.tx, now):
            self._drop(submitted.tx)
        else:
            self._urge(submitted, now, out)

    def tell(self, channel: Channel, kind: MessageType, body: bytes, out: Outbox) -> None:
        """Send something to every other validator that is linked."""
        self._send(self._voters(), channel, kind, body, out)

    def _voters(self) -> list[SwarmId]:
        return [validator.swarm for validator in self.replica.validators.validators]

    def _send(self, swarms: Iterable[SwarmId], channel: Channel, kind: MessageType, body: bytes, out: Outbox) -> None:
        """To those of `swarms` that are linked."""
        for swarm in swarms:
            link = self._context.links.of_swarm(swarm)
            if link is not None and swarm != self._context.me.swarm:
                out.send(link.peer, channel, kind, body)

    # events

    def on_message(self, kind: MessageType, link: Link, payload: bytes, now: Instant, out: Outbox) -> None:
        """A consensus message of a member."""
        if link.swarm is None or not link.queen or self.abstaining:
            return
        effects = self.replica.receive(link.swarm, kind, payload, now, self._context.wall_ms(now))
        self._stepped(effects, now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """A link stands anew: say what matters there, and what is ours to be ordered."""
        if link.swarm is None:
            return
        if link.queen and not self.abstaining:
            self._carry_out(self.replica.met(link.swarm), now, out)
        if link.swarm in self._voters():
            for submitted in self._submitted.values():
                out.send(link.peer, Channel.MESH, MessageType.TX_SUBMIT, submitted.tx)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Blocks came; what is ordered, or cannot be any more, need not be repeated. One may be the last for us."""
        if reason := outdated(self._context):
            out.add(Halt(reason=reason))
            return
        self.replica.abstain(self.abstaining)
        self._stepped(self.replica.chain_grew(now, self._context.wall_ms(now)), now, out)
        self._accuse(self.equivocations.grew(), now, out)
        for tx in self.evidence.due():
            with suppress(RemoteError, Overloaded):  # she is no queen that votes, or too much waits
                self.submit(tx, now, out)
        for submitted in list(self._submitted.values()):
            if self._over(submitted.tx, now):
                self._drop(submitted.tx)

    def _drop(self, tx: bytes) -> None:
        """`tx` is ordered, or cannot be as things stand."""
        self.withdraw(tx)
        self.evidence.keep(tx)

    def _over(self, tx: bytes, now: Instant) -> bool:
        """`tx` is ordered, or can be in no block that follows: not by itself, nor behind others that wait."""
        time_ms = self._context.chain_ms(now)
        try:
            self._context.chain.check_transaction(tx, time_ms)
        except RemoteError:
            return not self.replica.waits_for(tx, time_ms)
        return False

    def _tick(self, now: Instant, out: Outbox) -> None:
        if self.voting:
            self._stepped(self.replica.tick(now, self._context.wall_ms(now)), now, out)

    # carrying out

    def _stepped(self, effects: list[Effect], now: Instant, out: Outbox) -> None:
        """The replica took a step: carry out its effects, and set its timer."""
        self._carry_out(effects, now, out)
        self._context.timers.set("replica", self.replica.next_deadline(now, self._context.wall_ms(now)), self._tick)

    def _carry_out(self, effects: list[Effect], now: Instant, out: Outbox) -> None:
        for effect in effects:
            match effect:
                case Store(record=record):
                    out.persist(RecordKind.VOTE, record)
                case Say(message=kind, body=body, to=to):
                    self._send(self._voters() if to is None else [to], Channel.PRIORITY, kind, body, out)
                case Submit(tx=tx, to=leader):
                    self._send([leader], Channel.MESH, MessageType.TX_SUBMIT, tx, out)
                case Decided(block=block, certificate=certificate):
                    self._decided(block, certificate, out)
                case Fetch(swarm=swarm):
                    link = self._context.links.of_swarm(swarm)
                    if link is not None:
                        self._handshake.request_chain(link, out)
                case Serve(swarm=swarm, from_height=height):
                    self._serve(swarm, height, now, out)
                case Convict(swarm=swarm, first=first, second=second):
                    self._convict(swarm, first, second, now, out)
                case Blame(swarm=swarm, error=error):
                    member = self._context.chain.member(swarm)
                    if member is not None:
                        out.blame(member.peer, error.offence, error.detail)
                case Note(kind=kind_, view=view, height=height, detail=detail):
                    out.trace(TraceKind.CONSENSUS, step=kind_.value, view=view, height=height, detail=detail)

    def _decided(self, block: bytes, certificate: bytes, out: Outbox, *, alone: bool = False) -> None:
        """Make a decision durable, and tell those who do not vote."""
        chain = self._context.chain
        record = BlockRecord(block=block, certificate=certificate)
        out.persist(RecordKind.BLOCK, cbor.encode_struct(record))
        out.trace(TraceKind.BLOCK_APPLIED, height=chain.height, epoch=chain.epoch)
        out.grew = True
        if self.replica.leader().swarm != self._context.me.swarm and not alone:
            return
        news = ChainBlocks(height=chain.height, blocks=(record,))
        for link in self._context.links.members():
            votes = link.swarm is not None and self.replica.validators.position(link.swarm) is not None
            if alone or not (link.queen and votes):
                out.send(link.peer, Channel.MESH, MessageType.CHAIN_BLOCKS, news)

    def _serve(self, swarm: SwarmId, from_height: int, now: Instant, out: Outbox) -> None:
        """Blocks for who is behind, the same ones not again and again."""
        link = self._context.links.of_swarm(swarm)
        height = self._context.chain.height
        last = self._served.get(swarm)
        recently = last is not None and last[0] == height and now < last[1] + self._context.config.submit_retry // 4
        far = height - from_height >= self._context.config.leap_from  # it sees our height, and asks for a leap
        if link is None or recently or far or from_height > height:
            return
        self._served[swarm] = (height, now)
        self._handshake.send_blocks(link, from_height, out)

    def _accuse(self, found: Iterable[Contradiction | None], now: Instant, out: Outbox) -> None:
        """Of two ballots of one queen on one proposal."""
        for one in found:
            if one is not None:
                self._convict(one.swarm, one.first, one.second, now, out)

    def _convict(self, swarm: SwarmId, first: bytes, second: bytes, now: Instant, out: Outbox) -> None:
        """A member contradicted itself: the evidence is ordered, and takes its weight."""
        self._context.counters["equivocations"] += 1
        out.trace(TraceKind.EQUIVOCATION, swarm=self._context.name_of(swarm))
        evidence = encode_tx(QuarantineTx(first, second))
        try:
            self.submit(evidence, now, out)
        except (RemoteError, Overloaded):
            self._context.counters["evidence_unused"] += 1
            if self._over(evidence, now):
                self.evidence.keep(evidence)
            elif culprit(evidence) not in [culprit(one.tx) for one in self._submitted.values()]:
                # The pool holds the like of it, of somebody who may be down by now: this node insists on its own.
                own = self._submitted[sha256(evidence)] = _Submitted(evidence, Reach.ALL)
                self._retry_at(own, now)
