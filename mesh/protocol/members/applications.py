"""Finds the open membership applications that this queen has not voted on.

`status` lists them, and `zenmesh federation admit` approves them. When the rules do not admit a joiner automatically,
the node proposes `admit` (`mesh.protocol.members.admission`). A non-voting member becomes a voter through a
`set_weight` proposal. That proposal is created when the first operator approves the member.
"""

from __future__ import annotations

from consensus.certificates import parse_member_cert
from consensus.governance.actions import Admit, SetWeight, read_details
from consensus.governance.proposals import Proposal, ProposalBody, ProposalId
from mesh.protocol.core.context import Context
from wire.errors import RemoteError
from wire.ids import SwarmId


def applications(context: Context) -> dict[str, list[Proposal]]:
    """Return the open admission proposals that this queen has not voted on, by swarm name.

    The result is empty if this queen has no vote.
    """
    found: dict[str, list[Proposal]] = {}
    if context.chain.validators().validator(context.me.swarm) is None:
        return found
    for entry in context.chain.standing.open.values():
        name = None if context.me.swarm in entry.ballots else _applicant(context, entry.proposal.body)
        if name is not None:
            found.setdefault(name, []).append(entry.proposal)
    return found


def admission_of(proposal: Proposal) -> Admit | None:
    """Return the details of a proposal to admit a swarm, or None for another action."""
    body = proposal.body
    details = read_details(body.subject, body.action, body.details)
    return details if isinstance(details, Admit) else None


def open_admissions(context: Context, certificate: str) -> dict[ProposalId, Admit]:
    """Return the open proposals that would admit the swarm of this certificate."""
    found = {id_: admission_of(entry.proposal) for id_, entry in context.chain.standing.open.items()}
    return {id_: details for id_, details in found.items() if details and details.certificate == certificate}


def _applicant(context: Context, body: ProposalBody) -> str | None:
    """Return the name of the swarm that a proposal would admit or grant a vote to.

    Return None for any other action, or if the proposal's certificate is invalid.
    """
    try:
        details = read_details(body.subject, body.action, body.details)
        if isinstance(details, Admit):
            return parse_member_cert(bytes.fromhex(details.certificate), context.federation, context.verify).name
        if isinstance(details, SetWeight) and details.weight:
            member = context.chain.member(SwarmId(bytes.fromhex(details.swarm)))
            return member.name if member is not None and context.chain.against_vote(member.swarm) else None
    except RemoteError:
        pass  # any member may propose an invalid certificate; it admits nobody
    return None
