"""The rules and effects of transactions. Each kind of transaction has one function, which validates the transaction
and applies it.
"""

from __future__ import annotations

from typing import assert_never

from consensus import evidence, handover, invitations, succession, tickets
from consensus.blocks import (
    BallotTx,
    EligibleTx,
    ExpireTx,
    FailoverTx,
    GovernTx,
    JoinTx,
    LeaveStatement,
    LeaveTx,
    PromoteStatement,
    PromoteTx,
    ProposalTx,
    QuarantineTx,
    RenewTx,
    ResignStatement,
    ResignTx,
    RestoreTx,
    SuspendTx,
    TakeoverTx,
    TermBumpStatement,
    TermBumpTx,
    TxBody,
)
from consensus.certificates import MemberCert, parse_member_cert
from consensus.genesis import Genesis
from consensus.governance.actions import check_rules, read_details
from consensus.governance.proposals import open_ballot, open_proposal
from consensus.governance.state import (
    AUTOPILOT,
    MAX_OPEN,
    MAX_OPEN_OF_ONE,
    NON_VOTERS,
    RESTORED_ALONE,
    RESTORED_MEMBERS,
    GovernanceState,
    OpenProposal,
    check_version,
)
from consensus.membership import FleetState, Member, Membership, MemberState
from consensus.statements import open_statement
from consensus.validators import Validator, ValidatorSet
from consensus.view import MAX_STATEMENT, View
from wire import cbor, cose, keys
from wire.errors import BadSignature, ProtocolViolation, Stale
from wire.ids import PublicKey, SwarmId
from wire.types import ContentType

MAX_DEADLINE_MS = 7 * 24 * 3600 * 1000
PROMOTE_HEIGHTS = 8  # a learner's liveness proof must reference one of this many most recent blocks


class NeedsVote(ProtocolViolation):
    """The transaction is not allowed on its own, but the members can approve it by vote."""


def apply(view: View, tx: TxBody) -> tuple[Membership, GovernanceState]:
    """Return the membership and governance state after `tx`. Raises RemoteError, with a message for the user."""
    match tx:
        case JoinTx():
            return _join(view, tx), view.standing
        case PromoteTx():
            return _promote(view, tx), view.standing
        case TermBumpTx():
            return _bump(view, tx), view.standing
        case LeaveTx():
            return _leave(view, tx), view.standing
        case ResignTx():
            return _resign(view, tx), view.standing
        case GovernTx():
            return handover.govern(view, tx)
        case ProposalTx():
            return view.membership, _propose(view, tx)
        case BallotTx():
            return view.membership, _vote(view, tx)
        case QuarantineTx():
            return _quarantine(view, tx), view.standing
        case SuspendTx():
            return succession.suspend(view, tx), view.standing
        case FailoverTx():
            return succession.fail_over(view, tx), view.standing
        case EligibleTx():
            return succession.declare_eligible(view, tx), view.standing
        case RenewTx():
            return succession.renew(view, tx), view.standing
        case ExpireTx():
            return succession.expire(view, tx), view.standing
        case TakeoverTx():
            return handover.take_over(view, tx)
        case RestoreTx():
            return _restore(view, tx)
        case _:
            assert_never(tx)


def new_queen_of(tx: TxBody, swarm: SwarmId, federation: bytes, verify: keys.Verify) -> PublicKey | None:
    """Return the new queen's key if `tx` starts a term for `swarm`, else None."""
    if not isinstance(tx, TermBumpTx):
        return None
    cert, _ = _open_bump(tx, federation, verify)
    return cert.queen_key if cert.swarm == swarm else None


def _join(view: View, tx: JoinTx) -> Membership:
    cert = parse_member_cert(tx.certificate, view.federation, view.verify)
    if cert.body.not_after_ms <= view.time_ms:
        raise Stale("the certificate has expired: run `zenmesh join` to create a new one")
    view.membership.check_returns(cert.swarm)  # check this before anyone is asked to vote on the join
    inviter, ticket_id = _voucher(view, tx)
    decided = tx.approved and not view.standing.governed
    weight = int(decided) if view.standing.bounds_invitations else None
    joined = view.membership.join(cert, MemberState.LEARNER, inviter, ticket_id, weight)
    if inviter is not None and view.standing.protocol_version >= AUTOPILOT and tickets.is_fleet_ticket(tx.grant):
        joined = joined.in_fleet(cert.swarm, FleetState.MACHINE)
        if inviter == view.genesis.creator:  # the founder never joins, but this ticket shows that it has the secret
            joined = joined.in_fleet(inviter, FleetState.MACHINE)
    return joined.reweigh(cert.swarm, 0) if ticket_id and withholds_vote(view.membership, tx.grant) else joined


def withholds_vote(membership: Membership, grant: bytes | None) -> bool:
    """Whether the ticket with this `grant` admits its holder as a non-voting member.

    This is the case if the grant says so, or if the inviter is marked `no_vote`. The grant's signature is not
    verified.
    """
    if grant is None:
        return False
    claimed = tickets.peek_grant(grant)
    inviter = membership.member(SwarmId(claimed.inviter))
    return not claimed.weight or (inviter is not None and inviter.no_vote)


def _voucher(view: View, tx: JoinTx) -> tuple[SwarmId | None, bytes | None]:
    """Check that a swarm is allowed to join, and return its (inviter, ticket ID).

    A swarm may join if it has a valid ticket, if the admission policy is open, or if the creator has approved it.
    """
    if tx.grant is None or tx.join is None:
        approved = tx.approved and not view.standing.governed
        if not approved and view.standing.params.admission != "open":
            if view.standing.params.admission == "vote":
                raise NeedsVote("joining this federation requires a vote of its members")
            raise ProtocolViolation("joining this federation requires a ticket: ask a member to run `zenmesh invite`")
        return None, None
    claimed = tickets.peek_grant(tx.grant)
    inviter = view.membership.member(SwarmId(claimed.inviter))
    if inviter is None:
        raise ProtocolViolation("the ticket's inviter is not a current member: ask a member for a new ticket")
    if claimed.inviter_term != inviter.term:  # a stolen key of an ended term must not be able to invite
        raise ProtocolViolation("the ticket was issued in a different term of its inviter: ask for a new one")
    grant = tickets.open_grant(tx.grant, inviter.queen_key, view.federation, view.verify)
    tickets.check_join(tx.join, grant, tx.certificate, view.verify)
    if not grant.weight:
        check_version("a non-voting ticket", NON_VOTERS, view.standing.protocol_version)
    if grant.expires_ms <= view.time_ms:
        raise Stale("the ticket has expired: ask for a new one (`zenmesh invite`)")
    if grant.ticket_id in view.membership.consumed:
        raise Stale("the ticket has already been used, and each ticket admits only one swarm: ask for a new one")
    _check_allowance(view, inviter, approved=tx.approved)
    return inviter.swarm, grant.ticket_id


def _check_allowance(view: View, inviter: Member, *, approved: bool) -> None:
    """Enforce the limit on the number of members that one member may invite.

    Once the limit is reached, the members must vote on each further join. If the creator still governs alone, the
    creator must approve the join instead.
    """
    creator = view.genesis.creator
    if not view.standing.governed and (approved or inviter.swarm == creator):
        return
    if view.standing.bounds_invitations:
        if invitations.without_vote(view.membership, inviter.swarm, creator) >= invitations.MAX_WITHOUT_VOTE:
            raise NeedsVote(
                f"{inviter.name} and the members it invited have reached the limit of {invitations.MAX_WITHOUT_VOTE}"
                " non-voting members: ask another member for a ticket"
            )
        return
    allowed = view.standing.params.max_unvouched_per_inviter
    if view.membership.unvouched_of(inviter.swarm) >= allowed:
        raise NeedsVote(
            f"{inviter.name} has reached the limit of {allowed} invited members: ask another member for a ticket"
        )


def _promote(view: View, tx: PromoteTx) -> Membership:
    member = view.membership.member(SwarmId(tx.swarm))
    if member is None:
        raise Stale("cannot promote a swarm that is not currently a member")
    envelope = cose.open_as(
        tx.statement, ContentType.PROMOTE, view.federation, limit=MAX_STATEMENT, verify=view.verify
    )
    statement = cbor.decode_as(envelope.payload, PromoteStatement)
    about = (statement.federation, statement.swarm) == (view.federation, tx.swarm)
    if about and statement.height > view.height:  # a block that we lack may have changed its queen
        raise Stale("promotion references a block that this node does not have yet")
    if envelope.kid != member.queen_key or not about:
        _check_fenced(member, envelope.kid, "the promotion")
        raise BadSignature("promotion is not signed by the learner's queen")
    # `known` is None if the block is older than those held here; a quorum has then validated the promotion
    known = view.block_hash_at(statement.height)
    if known not in (None, statement.block_hash):
        raise ProtocolViolation("promotion references a block that is not on this chain")
    if statement.height < view.height - PROMOTE_HEIGHTS:
        raise Stale("promotion references a block that is no longer recent")
    if member.not_after_ms <= view.time_ms:
        raise Stale(
            f"the certificate of {member.name} has expired: it must be renewed with `zenmesh renew` before it can"
            " vote"
        )
    if reason := against_vote(view.genesis, view.membership, view.standing, member):
        raise Stale(f"{member.name} cannot vote until the members grant it a vote: {reason}")
    return view.membership.promote(SwarmId(tx.swarm))


def against_vote(genesis: Genesis, membership: Membership, standing: GovernanceState, member: Member) -> str:
    """Return the reason why a member needs a `set_weight` proposal to become a voter, or "" if none is needed."""
    creator = genesis.creator
    if member.no_vote:
        return "it was invited as a non-voting member, or a vote was removed"
    if member.certified_weight or member.inviter is None:
        return ""
    if not standing.governed and member.inviter == creator:
        return ""
    most = standing.params.max_unvouched_per_inviter
    return invitations.against_vote(membership, member.inviter, creator, most, member.swarm)


def _bump(view: View, tx: TermBumpTx) -> Membership:
    cert, statement = _open_bump(tx, view.federation, view.verify)
    if cert.body.not_after_ms <= view.time_ms:
        raise Stale("the certificate for the new term has expired: create a new one")
    return view.membership.bump(cert, (statement.close_seq, statement.close_hash))


def _restore(view: View, tx: RestoreTx) -> tuple[Membership, GovernanceState]:
    """Apply a RESTORE transaction, which starts a member's new term without a quorum.

    This also raises the rules version if necessary, so that nodes too old to support RESTORE stop at this block.
    """
    standing = view.governed()
    restorer(view.voters, tx, view.federation, view.verify)
    version = RESTORED_ALONE if len(view.voters) == 1 else RESTORED_MEMBERS
    return _bump(view, TermBumpTx(tx.statement)), standing.upgraded(max(standing.protocol_version, version))


def restorer(voters: ValidatorSet, tx: RestoreTx, federation: bytes, verify: keys.Verify) -> Validator:
    """Return the validator whose signature alone certifies a RESTORE transaction.

    - With one voter, this is the root key of that voter.
    - With two voters that are both needed for a quorum, this is the queen of the voter that is not being restored.

    Raises RemoteError in all other cases.
    """
    cert, _ = _open_bump(TermBumpTx(tx.statement), federation, verify)
    others = [voter for voter in voters.validators if voter.swarm != cert.swarm]
    if not others and voters.is_quorum([cert.swarm]):
        return Validator(swarm=cert.swarm, term=cert.term, key=PublicKey(cert.body.root_key), weight=1)
    if len(voters) != 2 or len(others) != 1 or voters.is_quorum([others[0].swarm]):
        raise ProtocolViolation("a restore requires exactly two voters, one of which restores the other")
    return others[0]


def _open_bump(tx: TermBumpTx, federation: bytes, verify: keys.Verify) -> tuple[MemberCert, TermBumpStatement]:
    envelope = cose.open_as(tx.statement, ContentType.TERM_BUMP, federation, limit=MAX_STATEMENT, verify=verify)
    statement = cbor.decode_as(envelope.payload, TermBumpStatement)
    # The creator's term 1 certificate is part of the genesis. Every later one is signed for the federation.
    cert = parse_member_cert(statement.certificate, federation, verify)
    if envelope.kid != cert.queen_key or statement.federation != federation:
        raise BadSignature("the new term is not signed by its queen for this federation")
    return cert, statement


def _check_fenced(member: Member | None, signer: bytes, what: str) -> None:
    """Raise Stale if `signer` was the member's queen in an earlier term.

    The sender is not penalized for a Stale error. That is appropriate here, because the old queen may not know that
    it has been replaced.
    """
    earlier = () if member is None else (known for term, known in member.terms.items() if term < member.term)
    if any(known.queen_key == signer for known in earlier):
        raise Stale(f"{what} is signed by the queen of an earlier term, which has since been replaced")


def _check_known(member: Member | None, term: int, what: str) -> None:
    """Raise Stale if `term` is newer than the member's term on this node's chain.

    Such a term is not necessarily invalid, because the sender may have blocks that this node lacks.
    """
    if member is not None and term > member.term:
        raise Stale(f"{what} is from term {term} of {member.name}, which this node's chain has not reached yet")


def _leave(view: View, tx: LeaveTx) -> Membership:
    envelope = cose.open_as(tx.statement, ContentType.LEAVE, view.federation, limit=MAX_STATEMENT, verify=view.verify)
    statement = cbor.decode_as(envelope.payload, LeaveStatement)
    member = view.membership.everyone.get(SwarmId(statement.swarm))
    if member is None or (statement.term, envelope.kid) != (member.term, member.queen_key):
        _check_fenced(member, envelope.kid, "the leave request")
        _check_known(member, statement.term, "the leave request")
        raise BadSignature("leave request is not signed by the member's queen")
    if statement.federation != view.federation:
        raise BadSignature("leave request belongs to another federation")
    if member.state is MemberState.LEFT:
        raise Stale(f"{member.name} has already left")
    if member.swarm == view.genesis.creator and not view.standing.governed:
        raise ProtocolViolation("the creator cannot leave while it governs this federation")
    return view.membership.leave(member.swarm)


def _resign(view: View, tx: ResignTx) -> Membership:
    check_version("resigning a vote", NON_VOTERS, view.governed().protocol_version)
    statement, signer = open_statement(
        tx.statement, ContentType.RESIGN, ResignStatement, view.federation, MAX_STATEMENT, view.verify
    )
    swarm = SwarmId(statement.swarm)
    _check_voter(view, swarm, statement.term, signer, "the resignation")
    if statement.epoch != view.voters.epoch or view.membership.everyone[swarm].no_vote:
        raise Stale("resignation is from another epoch or has already taken effect")
    return view.membership.reweigh(swarm, 0)


def _propose(view: View, tx: ProposalTx) -> GovernanceState:
    standing = view.governed()
    proposal, signer = open_proposal(tx.proposal, view.federation, view.verify)
    body = proposal.body
    _check_voter(view, proposal.proposer, body.term, signer, "the proposal")
    if proposal.id in standing.open or proposal.id in standing.outcomes:
        raise Stale("this proposal is already on the chain")
    if body.deadline_ms <= view.time_ms:
        raise Stale("the proposal's deadline has passed")
    if body.deadline_ms > view.time_ms + MAX_DEADLINE_MS:
        raise ProtocolViolation("a proposal's deadline must be at most 7 days away")
    if len(standing.open) >= MAX_OPEN or standing.open_of(proposal.proposer) >= MAX_OPEN_OF_ONE:
        raise Stale("too many proposals are open: wait until some have been decided")
    read_details(body.subject, body.action, body.details)
    check_rules(body, standing.protocol_version)
    return standing.proposed(OpenProposal(proposal=proposal, height=view.height + 1))


def _vote(view: View, tx: BallotTx) -> GovernanceState:
    standing = view.governed()
    ballot, signer = open_ballot(tx.ballot, view.federation, view.verify)
    swarm = SwarmId(ballot.voter)
    _check_voter(view, swarm, ballot.term, signer, "the ballot")
    entry = standing.open.get(ballot.proposal)
    if entry is None or swarm in entry.ballots:
        raise Stale("the proposal is not open, or this member has already voted on it")
    if entry.proposal.hash != ballot.proposal_hash:
        raise Stale("ballot is for a different proposal with the same ID: the proposer used the ID twice")
    return standing.voted(ballot.proposal, swarm, ballot.choice)


def _check_voter(view: View, swarm: SwarmId, term: int, signer: bytes, what: str) -> None:
    """Check that `signer` is the key of a voter in this epoch.

    If the key belongs to a member that is not a voter in this epoch, this raises Stale, so the sender is not
    penalized.
    """
    voter = view.voters.validator(swarm)
    if voter is not None and (term, signer) == (voter.term, voter.key):
        return
    member = view.membership.everyone.get(swarm)
    if member is not None and term in member.terms and member.terms[term].queen_key == signer:
        raise Stale(f"{what} is from {member.name}, which is not a voter in this epoch")
    _check_known(member, term, what)
    raise BadSignature(f"{what} is not signed by a queen of its swarm")


def _quarantine(view: View, tx: QuarantineTx) -> Membership:
    view.governed()
    key = evidence.convicted(tx.first, tx.second, view.federation, view.verify)
    culprits = [member for member in view.membership.members() if member.queen_key == key]
    if not culprits:
        raise Stale("evidence is against a key that does not belong to a current queen")
    if all(culprit.state is MemberState.QUARANTINED for culprit in culprits):
        raise Stale(f"{culprits[0].name} is already quarantined")
    membership = view.membership
    for culprit in culprits:  # several only if another member's certificate names the same key
        membership = membership.put(culprit.swarm, MemberState.QUARANTINED)
    return membership
