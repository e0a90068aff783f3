"""The creator as the `Authority`: it alone orders blocks, until it transfers governance to the queens.

joiner   ──JOIN_REQUEST──► member ──JOIN_FORWARD──► creator: checks, orders a block, broadcasts it
         ◄─JOIN_RESPONSE──        ◄─JOIN_OUTCOME───
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

from consensus.admission import JoinRequest, JoinStatus
from consensus.blocks import GovernTx, JoinTx, LeaveTx, decode_tx, join_tx
from consensus.certificates import parse_member_cert
from mesh.protocol.commands import Failure, FailureKind, Outcome, Success, not_now
from mesh.protocol.core.claims import ahead
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Inbound, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.members.authority import Authority
from mesh.protocol.members.join_responses import join_response, respond, too_heavy, without_decision
from mesh.protocol.messages import BlockRecord, ChainBlocks, JoinForward, JoinOutcome
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.trace import TraceKind
from wire import cbor
from wire.errors import ProtocolViolation, RemoteError, Stale
from wire.ids import PeerId, sha256
from wire.time import Instant
from wire.types import Channel, MessageType
from zenmesh import results

_MAX_FORWARDED = 64


class CreatorRule(Service):
    """The `Authority` while the creator governs. After the governance transfer it delegates to `queens`."""

    def __init__(self, context: Context, queens: Authority, log_confirmed: Callable[[], bool]) -> None:
        self._context = context
        self._queens = queens
        self._log_confirmed = log_confirmed
        self._forwarded: dict[bytes, PeerId] = {}  # applicants whose requests went to the creator
        self._waiting: dict[str, JoinRequest] = {}  # requests awaiting the creator's operator, by swarm name

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {
            MessageType.JOIN_FORWARD: Inbound(JoinForward, self._on_forward),
            MessageType.JOIN_OUTCOME: Inbound(JoinOutcome, self._on_outcome),
        }

    def _governs(self) -> bool:
        """Return True if this node is the creator and governs alone."""
        chain = self._context.chain
        return not chain.governed and chain.creator.swarm == self._context.me.swarm

    def _creator(self) -> Link | None:
        return self._context.links.of_swarm(self._context.chain.creator.swarm)

    # transactions

    def refusal(self, what: str, transaction: bytes, now: Instant) -> Failure | None:
        if self._context.chain.governed:
            return self._queens.refusal(what, transaction, now)
        if not isinstance(decode_tx(transaction), LeaveTx):
            return None
        if self._governs():
            reason = "this swarm governs the federation alone, so the federation would end without it"
            return Failure.rejected(f"{what}: {reason}")
        if self._creator() is None:
            name = self._context.chain.creator.name
            reason = f"{name}, which governs this federation, is unreachable: start its node"
            return not_now(what, reason, FailureKind.NO_QUORUM)
        return None

    def allows_new_term(self, now: Instant) -> bool:
        """Whether this swarm may start a new term now.

        A creator that still governs signs the block for its own new term. If the other members have meanwhile taken
        over governance, that block would fork the chain. To prevent this, the creator waits until its chain lists
        other members and no connected member claims a longer chain.
        """
        context = self._context
        if not self._governs():
            return self._queens.allows_new_term(now)
        return not context.chain.decides_alone(context.me.swarm) and not ahead(context, now)

    def submit(self, transaction: bytes, now: Instant, out: Outbox) -> None:
        if self._context.chain.governed:
            self._queens.submit(transaction, now, out)
        elif self._governs():
            if self._log_confirmed():
                with suppress(RemoteError):  # the chain refuses it
                    order(self._context, transaction, now, out)
        elif (creator := self._creator()) is not None:
            out.send(creator.peer, Channel.MESH, MessageType.TX_SUBMIT, transaction)

    def on_transaction(self, link: Link, transaction: bytes, now: Instant, out: Outbox) -> None:
        if self._context.chain.governed:
            self._queens.on_transaction(link, transaction, now, out)
        elif self._governs() and self._context.signing:
            match decode_tx(transaction):
                case JoinTx():
                    raise ProtocolViolation("join requests must be sent on the join channel")
                case GovernTx():
                    raise ProtocolViolation("only the creator can transfer governance")
            try:
                order(self._context, transaction, now, out)
            except Stale:  # a member resends its transaction until its own chain has it
                self._context.counters["transactions_overtaken"] += 1

    # join requests

    def bounds_tickets(self) -> bool:
        return self._queens.bounds_tickets() and not self._governs()

    def waiting(self) -> list[str]:
        return self._queens.waiting() if self._context.chain.governed else list(self._waiting)

    def allow_non_voters(self, what: str, now: Instant, out: Outbox) -> Failure | None:
        return self._queens.allow_non_voters(what, now, out)

    def admit(self, swarm: str, now: Instant, out: Outbox, no_vote: bool = False) -> Outcome:
        if self._context.chain.governed:
            return self._queens.admit(swarm, now, out, no_vote)
        if no_vote:
            return Failure.rejected(
                "while the creator governs alone, non-voting members can only join with a ticket: run `zenmesh invite"
                " --no-vote`"
            )
        request = self._waiting.pop(swarm, None)
        if request is None:
            names = ", ".join(sorted(self._waiting)) or "none"
            return Failure.usage(f"no join request from {swarm!r} is pending on this node; pending requests: {names}")
        assert request.certificate is not None, "a pending request must have a certificate"
        transaction = join_tx(request.grant, request.certificate, request.join, approved=True)
        try:
            order(self._context, transaction, now, out)
        except RemoteError as error:
            return Failure.rejected(f"{swarm} cannot be admitted: {error.detail}")
        return Success(result=results.Admitted(admitted=swarm, state="admitted", height=self._context.chain.height))

    def apply(self, peer: PeerId, request: JoinRequest, now: Instant, out: Outbox) -> None:
        context, creator = self._context, self._creator()
        if context.chain.governed:
            self._queens.apply(peer, request, now, out)
        elif self._governs():
            respond(context, peer, *self._decide(request, now, out), out)
        elif creator is None or len(self._forwarded) >= _MAX_FORWARDED:
            respond(context, peer, JoinStatus.PENDING, "the federation's creator is unreachable", out)
        else:
            raw = cbor.encode_struct(request)
            correlation = sha256(raw, context.me.boot_nonce)[:16]
            self._forwarded[correlation] = peer
            deadline = now + context.config.forward_deadline
            context.timers.set(("forward", correlation), deadline, partial(self._unanswered, correlation))
            out.send(creator.peer, Channel.MESH, MessageType.JOIN_FORWARD, JoinForward(correlation, raw))

    def _unanswered(self, correlation: bytes, now: Instant, out: Outbox) -> None:
        reason = "timed out waiting for the federation's creator"
        respond(self._context, self._forwarded.pop(correlation), JoinStatus.PENDING, reason, out)

    def _on_forward(self, link: Link, forward: JoinForward, now: Instant, out: Outbox) -> None:
        request = cbor.decode_as(forward.request, JoinRequest)
        answer = without_decision(self._context, request, now) or self._decide(request, now, out)
        outcome = JoinOutcome(forward.correlation, cbor.encode_struct(join_response(self._context, *answer)))
        out.send(link.peer, Channel.MESH, MessageType.JOIN_OUTCOME, outcome)

    def _on_outcome(self, link: Link, outcome: JoinOutcome, now: Instant, out: Outbox) -> None:
        if not link.queen or link.swarm != self._context.chain.creator.swarm:
            raise ProtocolViolation("received a join outcome from a node that is not the creator")
        joiner = self._forwarded.pop(outcome.correlation, None)
        if joiner is not None:
            self._context.timers.cancel(("forward", outcome.correlation))
            out.send(joiner, Channel.JOIN, MessageType.JOIN_RESPONSE, outcome.response)

    def _decide(self, request: JoinRequest, now: Instant, out: Outbox) -> tuple[JoinStatus, str]:
        context = self._context
        assert request.certificate is not None, "a join request must include a certificate before it can be decided"
        certificate = parse_member_cert(request.certificate, context.federation, context.verify)
        if refusal := too_heavy(context, certificate):
            return JoinStatus.REJECTED, refusal
        if not self._governs():  # the forwarding member has not seen the governance transfer yet
            return JoinStatus.PENDING, "this node no longer admits members on its own: try again"
        if not context.signing:
            return JoinStatus.PENDING, "the creator is not ready to sign: check `zenmesh status` on its node"
        try:
            order(context, join_tx(request.grant, request.certificate, request.join), now, out)
        except RemoteError as error:
            return self._refused(request, certificate.name, error.detail, out)
        return JoinStatus.ACCEPTED, ""

    def _refused(self, request: JoinRequest, name: str, reason: str, out: Outbox) -> tuple[JoinStatus, str]:
        """Answer a join request that the rules reject.

        With the admission policy `vote`, the request is instead queued for the operator's approval.
        """
        context = self._context
        if context.chain.params.admission == "vote" and len(self._waiting) < context.config.max_pending_joins:
            if name not in self._waiting:
                out.trace(TraceKind.JOIN, outcome="waiting", swarm=name, reason="waiting for the operator's approval")
            self._waiting[name] = request
            return JoinStatus.PENDING, "waiting for the creator's operator to admit you"
        out.trace(TraceKind.JOIN, outcome="refused", reason=reason)
        return JoinStatus.REJECTED, reason


def order(context: Context, transaction: bytes, now: Instant, out: Outbox) -> None:
    """Sign and append a block with only this transaction. Raises RemoteError if the block is invalid."""
    time_ms = context.chain_ms(now)
    context.chain.check_transaction(transaction, time_ms)
    append(context, *context.chain.propose([transaction], time_ms, context.me.queen_key), out)


def append(context: Context, block: bytes, certificate: bytes, out: Outbox) -> None:
    """Append and persist a block, and send it to every member. Raises RemoteError if it is invalid."""
    context.chain.append(block, certificate)
    record = BlockRecord(block=block, certificate=certificate)
    out.persist(RecordKind.BLOCK, cbor.encode_struct(record))
    out.trace(TraceKind.BLOCK_APPLIED, height=context.chain.height, epoch=context.chain.epoch)
    news = ChainBlocks(height=context.chain.height, blocks=(record,))
    for link in context.links.members():
        out.send(link.peer, Channel.MESH, MessageType.CHAIN_BLOCKS, news)
    out.grew = True
