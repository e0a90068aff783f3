"""Who asks to be admitted where the queens vote on it, as the operator of one of them sees that.

A node that is asked, and may not admit by rule, proposes `admit` (`mesh.protocol.members.admission`). A member that
takes part without a vote is given one by `set_weight`, which the first operator who says yes proposes. Here are the
open ones on which this queen has not voted: `status` lists them, `zenmesh federation admit` approves of them.
"""

from __future__ import annotations

from consensus.certificates import parse_member_cert
from consensus.governance.actions import Admit, SetWeight, read_details
from consensus.governance.proposals import Proposal, ProposalBody
from consensus.membership import Member
from mesh.protocol.core.context import Context
from wire.errors import RemoteError
from wire.ids import SwarmId


def applications(context: Context) -> dict[str, list[Proposal]]:
    """Open admissions without a ballot of this queen, by the name of the swarm. More than one node may have proposed
    it. None when this queen has no vote."""
    found: dict[str, list[Proposal]] = {}
    if context.chain.validators().validator(context.me.swarm) is None:
        return found
    for entry in context.chain.standing.open.values():
        name = None if context.me.swarm in entry.ballots else _applicant(context, entry.proposal.body)
        if name is not None:
            found.setdefault(name, []).append(entry.proposal)
    return found


def without_vote(context: Context, member: Member) -> str:
    """Why a member takes part without a vote, though its node is there; empty for all others."""
    return context.chain.against_vote(member.swarm)


def _applicant(context: Context, body: ProposalBody) -> str | None:
    """The swarm that a proposal admits, or gives a vote; None for another action, and where there is no certificate
    in it."""
    try:
        details = read_details(body.subject, body.action, body.details)
        if isinstance(details, Admit):
            return parse_member_cert(bytes.fromhex(details.certificate), context.federation, context.verify).name
        if isinstance(details, SetWeight):
            member = context.chain.member(SwarmId(bytes.fromhex(details.swarm)))
            return member.name if member is not None and without_vote(context, member) else None
    except RemoteError:
        pass  # any member may propose to admit what is no swarm; it takes effect for none
    return None
