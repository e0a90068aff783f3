"""Reads from the chain which voter leads the log of shared tasks.

A voter becomes the leader by proposing the custom action `LEAD`. The newest approved proposal names the leader, and
the height of its block is the leader's term. The action is custom, so it needs no rule of its own on the chain.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

import msgspec
from msgspec import Meta

from consensus.fields import Natural, PeerText
from consensus.governance.proposals import ProposalBody, ProposalId, Subject
from consensus.governance.tally import Status
from consensus.state import State
from wire.ids import PeerId, SwarmId

LEAD = "zenmesh.lead-shared-tasks"
MAX_VOTERS = 64  # their peer IDs must fit in the details of a custom action

PeerList = Annotated[tuple[PeerText, ...], Meta(max_length=MAX_VOTERS)]


@dataclass(frozen=True, slots=True, kw_only=True)
class Lead:
    """The details of a `LEAD` proposal."""

    after: Natural  # the term that the proposer wants to end; 0 if there is none
    founders: PeerList  # the voters of the empty log; every later proposal repeats them


@dataclass(frozen=True, slots=True, kw_only=True)
class Leader:
    """The node that the chain names. It may not be serving yet, or any more."""

    peer: PeerId
    term: int
    swarm: SwarmId
    proposal: ProposalId
    founders: tuple[str, ...]


def lead_details(body: ProposalBody) -> Lead | None:
    """Return the details of a valid `LEAD` proposal, or None for any other proposal."""
    if body.action != LEAD or body.subject is not Subject.CUSTOM:
        return None
    try:
        return msgspec.json.decode(body.details, type=Lead)
    except msgspec.DecodeError:
        return None


def named_leader(state: State) -> Leader | None:
    """Return the leader that `state` names. This scans the recent decisions, so callers should cache the result."""
    approved = [
        (outcome, details)
        for outcome in state.standing.outcomes.values()
        if outcome.status is Status.APPROVED and (details := lead_details(outcome.proposal.body))
    ]
    if not approved:
        return None
    newest = approved[-1][0]
    proposer = state.membership.everyone[newest.proposal.proposer]
    return Leader(
        peer=proposer.terms[newest.proposal.body.term].peer,
        term=newest.height,
        swarm=proposer.swarm,
        proposal=newest.proposal.id,
        founders=approved[0][1].founders,  # of two concurrent first proposals, the earlier one counts
    )
