"""Deferred proposals: custom actions that are proposed before the federation's rules allow them.

The rules reject a block with such a proposal. So the proposer publishes it in its own log, and submits an
ordinary `set_protocol_version` proposal, the *adoption*, in its place. Users see the deferred proposal. A vote on it
creates two ballots: one for the adoption, and one that is stored until the adoption is approved. The voters then
submit the deferred proposal with the stored ballots. If the adoption fails, the rules do not change.

A deferred proposal's ID ends with `ID_SUFFIX`, and the adoption's ID is the bitwise complement of that ID.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from consensus.governance.actions import SetProtocolVersion, read_details
from consensus.governance.proposals import Proposal, ProposalBody, ProposalId, Subject, open_proposal
from consensus.governance.state import CUSTOM_ACTIONS, GovernanceState
from consensus.governance.tally import Status
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import OwnEntryWanted
from wire import cbor
from wire.errors import RemoteError, UsageError
from wire.ids import sha256

COLLECTION = "proposals"
ID_SUFFIX = bytes.fromhex("defe44ed")
ADOPTION = "set_protocol_version"


def id_for(body: ProposalBody) -> ProposalId:
    """Derive a deferred proposal's ID from its content, so that the content cannot change under the same ID."""
    return sha256(cbor.encode_struct(replace(body, proposal=bytes(16))))[:12] + ID_SUFFIX


def paired_id(proposal: ProposalId) -> ProposalId:
    """Convert between the ID of a deferred proposal and the ID of the rules upgrade that it is waiting for."""
    return bytes(byte ^ 0xFF for byte in proposal)


_ADOPTION_SUFFIX = paired_id(ID_SUFFIX)


def is_adoption(proposal: Proposal) -> bool:
    body = proposal.body
    if not proposal.id.endswith(_ADOPTION_SUFFIX) or body.action != ADOPTION:
        return False
    return read_details(body.subject, body.action, body.details) == SetProtocolVersion(version=CUSTOM_ACTIONS)


def public_id(proposal: Proposal) -> ProposalId:
    """Return the ID by which users know a proposal."""
    return paired_id(proposal.id) if is_adoption(proposal) else proposal.id


def failed_with(decision: Mapping[str, Any]) -> str | None:
    """If a decision in JSON form is a rejected or expired adoption, return its deferred proposal's ID in hex."""
    id_ = paired_id(bytes.fromhex(decision["proposal"]))
    adopts = (decision["action"], decision["details"]) == (ADOPTION, {"version": CUSTOM_ACTIONS})
    return id_.hex() if adopts and id_.endswith(ID_SUFFIX) and decision["status"] != Status.APPROVED.value else None


def log_entry(deferred: ProposalId, raw: bytes | None) -> OwnEntryWanted:
    """Return a notice that publishes the deferred proposal `raw` in this swarm's log.

    If `raw` is None, the notice removes the proposal from the log instead.
    """
    return OwnEntryWanted(COLLECTION, deferred.hex(), raw)


def is_published(context: Context, deferred: ProposalId) -> bool:
    """Return True if this swarm's log contains the deferred proposal."""
    return context.replica.get(context.me.swarm, COLLECTION, deferred.hex()) is not None


def deferred_by(context: Context, adoption: Proposal) -> Proposal | None:
    """Return the deferred proposal that is waiting for the rules upgrade `adoption`.

    Return None if the given proposal is not an adoption, or if the log entry with the deferred proposal is missing or
    invalid.
    """
    if not is_adoption(adoption):
        return None
    expected = paired_id(adoption.id), adoption.proposer, Subject.CUSTOM, adoption.body.deadline_ms
    if (entry := context.replica.get(adoption.proposer, COLLECTION, expected[0].hex())) is None:
        return None
    try:
        found, _ = open_proposal(entry.value, context.federation, context.verify)
        read_details(found.body.subject, found.body.action, found.body.details)
    except (RemoteError, UsageError):
        return None
    if found.id != id_for(found.body):
        return None
    return found if (found.id, found.proposer, found.body.subject, found.body.deadline_ms) == expected else None


def id_on_chain(state: GovernanceState, proposal: ProposalId) -> ProposalId:
    """Return the ID under which the chain tracks `proposal`.

    Normally this is `proposal` itself. A deferred proposal is not on the chain until its rules upgrade is approved.
    While that upgrade is open, or if it has failed, the upgrade's ID is returned.
    """
    if not proposal.endswith(ID_SUFFIX) or proposal in state.open or proposal in state.outcomes:
        return proposal
    adoption = paired_id(proposal)
    if (outcome := state.outcomes.get(adoption)) is not None:
        return adoption if is_adoption(outcome.proposal) and outcome.status is not Status.APPROVED else proposal
    return adoption if adoption in state.open and is_adoption(state.open[adoption].proposal) else proposal


def undecided_ids(state: GovernanceState, time_ms: int) -> set[ProposalId]:
    """Return the user-visible IDs of the open proposals, and of deferred proposals that are about to be submitted."""
    found = {public_id(entry.proposal) for entry in state.open.values()}
    return found | {public_id(adoption) for adoption in awaiting_submission(state, time_ms)}


def awaiting_submission(state: GovernanceState, time_ms: int) -> list[Proposal]:
    """Return the approved rules upgrades (adoptions) whose deferred proposals still have to be submitted."""
    return [
        outcome.proposal
        for outcome in state.outcomes.values()
        if is_adoption(outcome.proposal)
        and outcome.status is Status.APPROVED
        and outcome.proposal.body.deadline_ms > time_ms
        and (deferred := paired_id(outcome.proposal.id)) not in state.open
        and deferred not in state.outcomes
    ]
