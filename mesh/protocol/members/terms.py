"""Manages this swarm's own membership: promotion to active member, new terms, certificate renewal and leaving.

A learner (a new member without a vote), a suspended member, and a backup that took over each submit PROMOTE once they
are in sync. PROMOTE contains a signature over a recent block, which proves that the node is alive. On the operator's
command, a swarm submits LEAVE, RESIGN, or RENEW with a new certificate. Each transaction is resubmitted until it is
on the chain.

A home may have a certificate for a newer term than the one on the chain, for example after
`zenmesh recover --new-term` or after restoring an archive. The node then asks every member how much of the old term's
log it has, fetches that log, and submits TERM_BUMP. This closes the old term at the end of the fetched log, and
fences the holder of the old key.

The LEAVE and RESIGN commands return only after another voter has shown that it has the deciding block. With two
voters, this node may be the only one that has the block, and stopping this node too early would leave the other voter
stuck. Before either is submitted, the shared log must have moved to the other voters.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from consensus.blocks import RenewTx, encode_tx, leave_tx, promote_tx, resign_tx, term_bump_tx
from consensus.certificates import parse_member_cert
from consensus.membership import Member, MemberState
from crdt.ops import Author
from mesh.protocol.commands import Failure, FailureKind, Leave, Outcome, Renew, Resign, Success, not_now
from mesh.protocol.core.context import Context
from mesh.protocol.core.eligible_backups import eligible_backups
from mesh.protocol.core.reachability import is_large, reach, remain_a_quorum
from mesh.protocol.core.roll_call import after_roll_call
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.members.authority import Authority
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.anti_entropy import AntiEntropy
from mesh.protocol.replication.own_log_check import OwnLogCheck
from mesh.protocol.replication.signing import Signing
from mesh.protocol.shared_log.service import SharedLog
from wire.errors import RemoteError
from wire.time import SECOND, Instant
from zenmesh import results

_RETURNING = (MemberState.LEARNER, MemberState.SUSPENDED, MemberState.TAKING_OVER)
_UNDECIDED = {
    Leave: "the request to leave has not been decided",
    Resign: "the request to resign the vote has not been decided",
    bytes: "the new certificate has not been added to the chain",
}


class Terms(Service):
    """Submits this swarm's PROMOTE, TERM_BUMP, RENEW, RESIGN and LEAVE transactions."""

    def __init__(
        self,
        context: Context,
        own_log: OwnLogCheck,
        signing: Signing,
        sync: AntiEntropy,
        authority: Authority,
        log: SharedLog,
    ) -> None:
        self._log = log
        self._context = context
        self._own_log = own_log
        self._signing = signing
        self._sync = sync
        self._authority = authority
        self._blocked = False  # a transaction is due, but this node is not ready to submit it
        self._requests: dict[int, bytes | Leave | Resign] = {}  # by request; bytes are a certificate to renew

    def commands(self) -> Mapping[type, OnCommand]:
        return {
            **dict.fromkeys((Leave, Resign), after_roll_call(self._context, self._step_down)),
            # The certificate may add the first backup. From then on, each write needs recent responses from a quorum.
            Renew: after_roll_call(self._context, self._renew, fresh_pings=True),
        }

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Run the next step immediately, since this swarm's membership may have changed."""
        self._renewed(now, out)
        self._context.timers.set("terms", now if self._pending() else None, self._submit)

    def end_step(self, now: Instant, out: Outbox) -> None:
        """Submit a blocked transaction if this node is now ready, and complete pending commands.

        A LEAVE or RESIGN command is complete once another voter has the block that contains its transaction.
        """
        if self._blocked:
            self._submit(now, out)
        if self._requests and self._others_know():
            for request_id in [one for one, request in self._requests.items() if self._is_done(request)]:
                self._confirm(request_id, out)

    # commands

    def _step_down(self, request_id: int, command: Leave | Resign, now: Instant, out: Outbox) -> None:
        context, me, leaves = self._context, self._context.me, isinstance(command, Leave)
        what = f"{me.name} cannot leave" if leaves else f"{me.name} cannot give up its vote"
        if self._is_done(command):
            message = f"{me.name} has already left the federation" if leaves else f"{me.name} has no vote"
            out.reply(request_id, Failure.rejected(message))
        elif refusal := self._refusal(what, self._transaction_for(command), now):
            out.reply(request_id, refusal)
        elif context.chain.governed and not remain_a_quorum(context, {me.swarm: MemberState.LEFT}, now):
            away = ", ".join(reach(context, now).away)
            reason = (
                f"the remaining voters would have no quorum without {away}; start their nodes, or expel them first"
            )
            out.reply(request_id, not_now(what, reason, FailureKind.NO_QUORUM))
        else:
            self._wait(request_id, command, now)

    def _renew(self, request_id: int, command: Renew, now: Instant, out: Outbox) -> None:
        what = "cannot replace the certificate"
        try:
            certificate = bytes.fromhex(command.certificate)
        except ValueError:
            out.reply(request_id, Failure.usage(f"{what}: it must be hexadecimal"))
            return
        if refusal := self._refusal(what, encode_tx(RenewTx(certificate)), now) or self._overwrites(certificate):
            out.reply(request_id, refusal)
        else:
            self._wait(request_id, certificate, now)

    def _overwrites(self, certificate: bytes) -> Failure | None:
        """Refuse to make a former queen a backup again. After a forced takeover, only its home has its last work."""
        context = self._context
        member = context.chain.state.membership.everyone[context.me.swarm]
        former = {term.peer for term in member.terms.values()} - {backup.peer for backup in member.backups}
        for backup in parse_member_cert(certificate, context.federation, context.verify).body.backups:
            if backup.peer in former:
                return Failure.rejected(
                    f"{backup.peer} was a queen of this swarm, and a copy would overwrite work that only it has: keep"
                    " its home, and create a new one with `zenmesh init --backup-of`"
                )
        return None

    def _refusal(self, what: str, transaction: bytes, now: Instant) -> Failure | None:
        if reason := self._signing.read_only_reason(now):
            return not_now(what, reason)
        try:
            if refusal := self._authority.refusal(what, transaction, now):
                return refusal
            self._context.chain.check_transaction(transaction, self._context.chain_ms(now))
        except RemoteError as error:
            return Failure.rejected(f"{what}: {error}")
        return None

    def _wait(self, request_id: int, request: bytes | Leave | Resign, now: Instant) -> None:
        """Defer the reply to a command until the command's transaction is on the chain, or until a timeout."""
        context = self._context
        self._requests[request_id] = request
        deadline = now + context.config.decision_patience_s * SECOND
        context.timers.set(("terms", request_id), deadline, partial(self._give_up, request_id))
        context.timers.set("terms", now, self._submit)

    def _give_up(self, request_id: int, now: Instant, out: Outbox) -> None:
        request = self._requests[request_id]
        if self._is_done(request):
            self._confirm(request_id, out)  # timeout: report success, since no member may ever confirm the block
            return
        message = f"{_UNDECIDED[type(request)]} yet: too few members were reachable before the timeout"
        if not isinstance(request, bytes) and self._blocked:
            message = f"{_UNDECIDED[type(request)]} yet: the other voters do not have a copy of the shared tasks"
        self._answer(request_id, Failure(kind=FailureKind.NO_QUORUM, message=message), out)

    def _answer(self, request_id: int, outcome: Outcome, out: Outbox) -> None:
        del self._requests[request_id]
        self._context.timers.cancel(("terms", request_id))
        out.reply(request_id, outcome)

    # steps

    def _submit(self, now: Instant, out: Outbox) -> None:
        """Submit this swarm's pending transaction, and schedule retries until it is on the chain."""
        pending = self._pending()
        transaction = self._transaction(now) if pending else None
        self._blocked = pending and transaction is None
        if transaction is not None:
            self._context.timers.set("terms", now + self._context.config.promote_retry, self._submit)
            self._authority.submit(transaction, now, out)

    def _pending(self) -> bool:
        member = self._context.chain.member(self._context.me.swarm)
        if member is None or not self._context.chain.anchored:
            return False
        returning = (
            member.state in _RETURNING and self._context.queen and not self._context.chain.against_vote(member.swarm)
        )
        return bool(self._open_requests()) or member.term < self._context.me.term or returning

    def _transaction(self, now: Instant) -> bytes | None:
        context = self._context
        chain, me = context.chain, context.me
        member = chain.member(me.swarm)
        assert member is not None, "this swarm must be a member to have a pending transaction"
        if requests := self._open_requests():
            # Leaving supersedes the other requests.
            request = Leave() if Leave() in requests else requests[0]
            is_ready = isinstance(request, bytes) or self._log.release(me.peer, now)
            return self._transaction_for(request) if is_ready else None
        if not self._sync.in_step() or self._signing.guarding(now):
            return None
        if member.term < me.term:
            if not self._own_log.majority_answered() or not self._authority.allows_new_term(now):
                return None
            self._own_log.unheard()
            close = context.replica.tip(Author(me.swarm, member.term))
            return term_bump_tx(chain.federation_id, me.certificate, me.queen_key, *close)
        if is_large(context) and context.dialer.missing and context.links.linking(now):
            return None  # wait: voters without a link to this node would report it as failed
        if member.not_after_ms > context.chain_ms(now):
            return promote_tx(chain.federation_id, me.swarm, chain.height, chain.head_hash, me.queen_key)
        return None

    def _renewed(self, now: Instant, out: Outbox) -> None:
        """Reply to the pending `renew` commands that have taken effect.

        A command has taken effect once the chain has a certificate that is valid for at least as long as the
        certificate in the command.
        """
        member = self._context.chain.member(self._context.me.swarm)
        for request_id, certificate in list(self._requests.items()):
            if not isinstance(certificate, bytes):
                continue
            cert = parse_member_cert(certificate, self._context.federation, self._context.verify)
            if member is not None and member.not_after_ms >= cert.body.not_after_ms:
                result: results.Renewed = {
                    "swarm": member.name,
                    "term": member.term,
                    "height": self._context.chain.height,
                    "state": member.state.name,
                    "expires_ms": member.not_after_ms,
                    "backups": backups_of(self._context, member, now),
                }
                self._answer(request_id, Success(result=result), out)

    def _open_requests(self) -> list[bytes | Leave | Resign]:
        return [request for request in self._requests.values() if not self._is_done(request)]

    def _transaction_for(self, request: bytes | Leave | Resign) -> bytes:
        chain, me = self._context.chain, self._context.me
        match request:
            case Leave():
                return leave_tx(chain.federation_id, me.swarm, me.term, me.queen_key)
            case Resign():
                return resign_tx(chain.federation_id, me.swarm, me.term, chain.epoch, me.queen_key)
            case _:
                return encode_tx(RenewTx(request))

    def _is_done(self, request: bytes | Leave | Resign) -> bool:
        """Whether the requested LEAVE or RESIGN is on the chain."""
        if isinstance(request, Resign):
            member = self._context.chain.member(self._context.me.swarm)
            return member is not None and member.no_vote
        return isinstance(request, Leave) and self._context.has_left()

    def _others_know(self) -> bool:
        """Whether another voter claims to have our latest block.

        The claim is trusted, because the voter would gain nothing by lying.
        """
        height, voters = self._context.chain.height, self._context.voters_near()
        return any(
            link.queen and link.swarm in voters and link.height >= height for link in self._context.links.all()
        )

    def _confirm(self, request_id: int, out: Outbox) -> None:
        chain, me = self._context.chain, self._context.me
        state = chain.state.membership.everyone[me.swarm].state
        result: results.Resigned = {
            "swarm": me.name,
            "swarm_id": me.swarm.hex(),
            "state": state.name,
            "height": chain.height,
            "others_know": self._others_know(),
        }
        self._answer(request_id, Success(result=result), out)


def backups_of(context: Context, member: Member, now: Instant) -> list[results.Backup]:
    """Return a member's backups, in the order in which they may take over."""
    ordered = sorted(member.backups, key=lambda backup: (backup.rank, backup.key))
    eligible = eligible_backups(context, member, now)
    return [
        {
            "peer_id": one.peer,
            "key": one.key.hex(),
            "rank": one.rank,
            "expires_ms": one.not_after_ms,
            "eligible": one in eligible,
        }
        for one in ordered
    ]
