"""The queens as the `Authority`: consensus orders transactions, and the members vote on joins that require it.

A join by ticket is a transaction, and normally needs no vote. Any other join becomes a proposal. The applicant is
accepted once its admission is on the chain.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from consensus.admission import JoinRequest, JoinStatus
from consensus.blocks import join_tx
from consensus.certificates import MemberCert, parse_member_cert
from consensus.governance.proposals import Choice, Proposal, ProposalId, Subject
from consensus.governance.tally import Status
from consensus.tickets import is_fleet_ticket, peek_grant
from consensus.transactions import NeedsVote, withholds_vote
from mesh.protocol.commands import Failure, Outcome, Success, Vote
from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import quorum_loss, reach
from mesh.protocol.core.service import Service
from mesh.protocol.governance.decisions import yet_to_vote
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.governance.voting import Voting
from mesh.protocol.members.applications import admission_of, applications, open_admissions
from mesh.protocol.members.fleet.holder import Holder
from mesh.protocol.members.join_responses import respond, too_heavy
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.trace import TraceKind
from wire.errors import Overloaded, RemoteError
from wire.ids import PeerId, SwarmId
from wire.time import SECOND, Instant
from zenmesh import results
from zenmesh.codes import Code, Coded

_MAX_APPLICANTS = 64
MOST_OPEN = 4  # limit on this queen's open admission proposals, counted separately with and without a ticket
_LATE = 60 * SECOND  # a proposal cannot be decided this long after its deadline, even with clock skew
_REMEMBERED = 256  # number of rejected swarms to remember


@dataclass(frozen=True, slots=True)
class _Asked:
    """An admission that this queen has proposed. `ticket` is the applicant's ticket ID, if it has one."""

    proposal: ProposalId
    ticket: bytes | None
    until: Instant


@dataclass(frozen=True, slots=True)
class _Applicant:
    """A non-member that is waiting for the response to its join request."""

    peer: PeerId
    name: str


class QueensRule(Service):
    """Submits transactions and join requests to the queens' consensus."""

    def __init__(self, context: Context, driver: ReplicaDriver, voting: Voting, fleet: Holder) -> None:
        self._fleet = fleet
        self._context = context
        self._driver = driver
        self._voting = voting
        self._applicants: dict[SwarmId, _Applicant] = {}
        self._proposed: dict[SwarmId, _Asked] = {}  # undecided admissions
        self._declined: dict[SwarmId, str] = {}  # the outcomes of rejected admissions

    def warnings(self, now: Instant) -> Iterator[str]:
        if self._applicants and (seen := reach(self._context, now)).refusal:
            names = ", ".join(sorted(applicant.name for applicant in self._applicants.values()))
            yield Coded(
                Code.JOINS_WAIT, f"{names} cannot join until a quorum is online: waiting for {', '.join(seen.away)}"
            )

    # transactions

    def refusal(self, what: str, transaction: bytes, now: Instant) -> Failure | None:
        return self._voting.refusal(what, now)

    def allows_new_term(self, now: Instant) -> bool:
        return True

    def submit(self, transaction: bytes, now: Instant, out: Outbox) -> None:
        with suppress(RemoteError, Overloaded):  # the chain rejects it, or the pool is full
            self._driver.submit(transaction, now, out)

    def on_transaction(self, link: Link, transaction: bytes, now: Instant, out: Outbox) -> None:
        if self._driver.on_transaction(transaction, now, out):
            self._voting.heard(transaction, now, out)

    # join requests

    def bounds_tickets(self) -> bool:
        return self._context.chain.standing.bounds_invitations

    def waiting(self) -> list[str]:
        return list(applications(self._context))

    def allow_non_voters(self, what: str, now: Instant, out: Outbox) -> Failure | None:
        return self._voting.allow_non_voters(what, now, out)

    def admit(self, swarm: str, now: Instant, out: Outbox, no_vote: bool = False) -> Outcome:
        """Vote to admit a swarm, or to grant voting rights to an existing non-voting member."""
        context = self._context
        waiting = applications(context)
        member = context.chain.member_by_name(swarm)
        if member is not None and no_vote:
            message = f"{swarm} is already a member. To remove its vote, run `zenmesh federation demote {swarm}`"
            return Failure.rejected(message)
        if swarm not in waiting and member is not None and context.chain.against_vote(member.swarm):
            if refusal := self._voting.refusal("cannot grant a vote", now):
                return refusal
            return self._voting.give_vote(member, now, out)
        if swarm not in waiting:
            return Failure.usage(
                f"no request from {swarm!r} is waiting for this swarm's vote; pending requests:"
                f" {', '.join(waiting) or 'none'}"
            )
        if refusal := self._voting.refusal("cannot admit the swarm", now):
            return refusal
        approve = self._approve_without_vote if no_vote else self._approve
        for proposal in waiting[swarm]:
            if failure := approve(proposal, now, out):
                return failure
        joined = context.chain.member_by_name(swarm)
        is_decided = joined is not None and (member is None or not context.chain.against_vote(joined.swarm))
        result: results.Admitted = {
            "admitted": swarm,
            "state": "admitted" if is_decided else "approved",
            "height": context.chain.height,
        }
        return Success(result=result)

    def _approve(self, proposal: Proposal, now: Instant, out: Outbox) -> Failure | None:
        return self._vote(proposal, Choice.APPROVE, now, out)

    def _approve_without_vote(self, proposal: Proposal, now: Instant, out: Outbox) -> Failure | None:
        """Approve a swarm's admission, but only as a non-voting member.

        If `proposal` already admits the swarm as a non-voting member, vote for it. Otherwise vote against `proposal`,
        and propose a non-voting admission unless such a proposal already exists.
        """
        asked, what = admission_of(proposal), "cannot admit the swarm"
        assert asked is not None, "expected an admission proposal for this non-member"
        if asked.no_vote:
            return self._approve(proposal, now, out)
        is_proposed = any(one.no_vote for one in open_admissions(self._context, asked.certificate).values())
        if not is_proposed and not self._is_member(asked.certificate):
            details = {"certificate": asked.certificate, "inviter": asked.inviter, "no_vote": True}
            if failure := self.allow_non_voters(what, now, out) or self._voting.sponsor(
                what, "admit", details, now, out
            ):
                return failure
        if proposal.id not in self._context.chain.standing.open:
            return None
        return self._vote(proposal, Choice.REJECT, now, out)

    def _is_member(self, certificate: str) -> bool:
        context = self._context
        swarm = parse_member_cert(bytes.fromhex(certificate), context.federation, context.verify).swarm
        return context.chain.member(swarm) is not None

    def _vote(self, proposal: Proposal, choice: Choice, now: Instant, out: Outbox) -> Failure | None:
        outcome = self._voting.vote(Vote(proposal=proposal.id.hex(), choice=choice.name), now, out)
        return outcome if isinstance(outcome, Failure) else None

    def apply(self, peer: PeerId, request: JoinRequest, now: Instant, out: Outbox) -> None:
        """Submit a join request, or propose the admission if it requires a vote."""
        context = self._context
        assert request.certificate is not None, "a join request must include a certificate before it can be decided"
        certificate = parse_member_cert(request.certificate, context.federation, context.verify)
        if refusal := too_heavy(context, certificate):
            respond(self._context, peer, JoinStatus.REJECTED, refusal, out)
            return
        wait = "" if context.signing else "the member's node is not ready to sign: check `zenmesh status` on it"
        # With newer rules a joiner has weight 0, so it cannot affect the quorum.
        if not context.chain.standing.bounds_invitations:
            wait = wait or quorum_loss(context, now)
        if wait:
            respond(self._context, peer, JoinStatus.PENDING, wait, out)
            return
        transaction = join_tx(request.grant, request.certificate, request.join)
        # A proposed block cannot be withdrawn. So the join is not submitted until there is a quorum, which lets the
        # ticket be revoked in the meantime.
        waits = request.grant is not None and bool(reach(context, now).refusal)
        try:
            # In these cases the local pool does not validate the transaction.
            if waits or context.chain.against_vote(context.me.swarm):
                context.chain.check_transaction(transaction, context.chain_ms(now))
            if not waits:
                self._driver.submit(transaction, now, out)
        except NeedsVote as reason:
            self._ask_for_votes(peer, request, certificate, reason.detail, now, out)
            return
        except RemoteError as error:
            out.trace(TraceKind.JOIN, outcome="refused", reason=error.detail)
            respond(self._context, peer, JoinStatus.REJECTED, error.detail, out)
            return
        self._await(peer, certificate, now, out)

    def _ask_for_votes(
        self, peer: PeerId, request: JoinRequest, cert: MemberCert, reason: str, now: Instant, out: Outbox
    ) -> None:
        """Propose admitting an applicant, unless this queen has already proposed it.

        If the voters have recently rejected the applicant, the request is refused without a new vote. Only a few
        admission proposals may be open at a time, and at most one per ticket, so that non-members cannot exhaust this
        queen's limit on open proposals.
        """
        self._conclude(now)
        if why := self._declined.get(cert.swarm):
            respond(self._context, peer, JoinStatus.REJECTED, why, out)
            return
        if self._context.chain.against_vote(self._context.me.swarm):
            respond(self._context, peer, JoinStatus.PENDING, f"{reason}; send the request to a voting member", out)
            return
        if cert.swarm not in self._proposed:
            ticket = None if request.grant is None else peek_grant(request.grant).ticket_id
            asked = [one.ticket for one in self._proposed.values()]
            if ticket is not None and ticket in asked:
                why = "another swarm is already joining with this ticket: ask for a new one"
                respond(self._context, peer, JoinStatus.REJECTED, why, out)
                return
            if sum((one is None) == (ticket is None) for one in asked) >= MOST_OPEN:
                why = (
                    f"{reason}; {MOST_OPEN} other requests must be decided first: wait, or apply through another"
                    " member"
                )
                respond(self._context, peer, JoinStatus.PENDING, why, out)
                return
            no_vote = withholds_vote(self._context.chain.state.membership, request.grant)
            details = {"certificate": cert.raw.hex(), "no_vote": no_vote}
            deadline_s = self._context.config.admission_deadline_s
            mark = self._fleet.mark_for(ticket)
            details["fleet"] = mark is not None and is_fleet_ticket(request.grant)
            opened = self._voting.open(Subject.FEDERATION_POLICY, "admit", details, deadline_s, now, out, mark)
            self._proposed[cert.swarm] = _Asked(opened, ticket, now + deadline_s * SECOND)
        self._await(peer, cert, now, out)
        why = self._why_undecided(cert.swarm, now) or "the members are voting on it now"
        respond(self._context, peer, JoinStatus.PENDING, f"{reason}; {why}", out)

    def _conclude(self, now: Instant) -> None:
        """Stop tracking the admission proposals that have been decided, and remember the recent rejections.

        A rejection is not recorded if another open proposal could still admit the same swarm, for example as a
        non-voting member.
        """
        outcomes = self._context.chain.standing.outcomes
        for swarm, asked in list(self._proposed.items()):
            outcome = outcomes.get(asked.proposal)
            if outcome is None and now < asked.until + _LATE:
                continue
            del self._proposed[swarm]
            if outcome is None or outcome.status is Status.APPROVED:
                continue
            rejected = admission_of(outcome.proposal)
            assert rejected is not None, "the proposal must be an admission"
            if others := open_admissions(self._context, rejected.certificate):
                self._proposed[swarm] = replace(asked, proposal=next(iter(others)))
                continue
            while len(self._declined) >= _REMEMBERED:
                del self._declined[next(iter(self._declined))]
            self._declined[swarm] = f"the members did not approve the admission: {outcome.status.value}"

    def _await(self, peer: PeerId, cert: MemberCert, now: Instant, out: Outbox) -> None:
        """Register `peer` to receive ACCEPTED once its swarm is on the chain."""
        context, swarm = self._context, cert.swarm
        if len(self._applicants) < _MAX_APPLICANTS:
            self._applicants[swarm] = _Applicant(peer, cert.name)
            deadline = now + context.config.forward_deadline
            context.timers.set(("applicant", swarm), deadline, partial(self._undecided, swarm))
        self.chain_grew(now, out)
        if swarm in self._applicants and reach(context, now).refusal:
            respond(context, peer, JoinStatus.PENDING, self._why_undecided(swarm, now), out)

    def _why_undecided(self, swarm: SwarmId, now: Instant) -> str:
        """Describe what an applicant is waiting for, or return "" if that is unknown."""
        context, asked = self._context, self._proposed.get(swarm)
        if refusal := reach(context, now).refusal:
            return f"the members cannot decide now: {refusal}"
        entry = asked and context.chain.standing.open.get(asked.proposal)
        return (
            f"the members are voting on it now: waiting for {', '.join(yet_to_vote(context, entry))}" if entry else ""
        )

    def _undecided(self, swarm: SwarmId, now: Instant, out: Outbox) -> None:
        why = self._why_undecided(swarm, now) or "the members have not decided yet"
        respond(self._context, self._applicants.pop(swarm).peer, JoinStatus.PENDING, why, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Send ACCEPTED to the applicants that are members now."""
        context = self._context
        for swarm in [swarm for swarm in self._applicants if context.chain.member(swarm) is not None]:
            context.timers.cancel(("applicant", swarm))
            self._proposed.pop(swarm, None)
            respond(context, self._applicants.pop(swarm).peer, JoinStatus.ACCEPTED, "", out)
