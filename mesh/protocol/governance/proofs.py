"""Builds the proof of a decision: a document that anyone with the genesis, even a non-member, can verify.

The document contains the certified blocks up to the decision, or a certified state in place of earlier blocks. A
verifier replays them from the genesis and must get the identical document, so no field can be altered. Swarms are
identified by ID, because their names may change later. The document includes every block since the proposal was
opened, so it proves the ballots too.

    chain = replay(genesis, proof)         # raises RemoteError where a block does not follow, or is not certified
    document(chain, proposal, proof) == the document being verified
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Literal, TypedDict, cast

from consensus.chain import Chain
from consensus.governance.actions import plain_details
from consensus.governance.proposals import BallotBody, Choice, Proposal, ProposalId
from consensus.governance.state import Outcome
from consensus.governance.tally import Tally
from consensus.history import HistoryRecord
from mesh.protocol.governance.ballots import cast_on
from wire.ids import SwarmId
from zenmesh import results

DecidedStatus = Literal["APPROVED", "REJECTED", "EXPIRED"]


class ProposalFacts(TypedDict):
    """The fields that every JSON representation of a proposal has."""

    proposal: str
    proposer_id: str
    subject: results.Subject
    action: str
    details: dict[str, Any]
    created_ms: int
    deadline_ms: int


class OutcomeFacts(TypedDict):
    """The fields that every JSON representation of a decision has."""

    status: DecidedStatus
    void: str | None
    height: int
    decided_ms: int
    tally: results.Tally
    certificate: str | None


def document(
    chain: Chain, proposal: ProposalId, proof: Sequence[HistoryRecord] | None = None
) -> results.ProvenDecision:
    """Return the decision on `proposal`, together with its proof.

    If `proof` is None, a short proof is built from the chain. The outcome must still be in the chain's state.
    """
    outcome = chain.standing.outcomes[proposal]
    ballots, opened = cast_on(chain, proposal, outcome.height)
    facts = outcome_facts(chain, outcome)
    return {
        "federation_id": chain.federation_id.hex(),
        "federation_name": chain.genesis.name,
        **proposal_facts(outcome.proposal),
        "status": facts["status"],
        "void": facts["void"],
        "height": facts["height"],
        "decided_ms": facts["decided_ms"],
        "tally": facts["tally"],
        "certificate": cast(str, facts["certificate"]),  # a chain that can prove it has the block
        "votes": None if opened is None else list(map(ballot_facts, ballots)),
        "proof": list(map(_entry, chain.proof_of(outcome.height, opened) if proof is None else proof)),
    }


def _entry(record: HistoryRecord) -> results.ProofStep:
    """Format one proof step: a block, its certificate, and the preceding state if earlier blocks are omitted."""
    entry = results.ProofStep(block=record.block.hex(), certificate=record.certificate.hex())
    if record.state is not None:
        entry["state"] = record.state.hex()
    return entry


def replay(genesis: bytes, proof: Iterable[HistoryRecord]) -> Chain:
    """Build a chain from these records, validating each. Raises RemoteError."""
    chain = Chain.from_genesis(genesis)
    for record in proof:
        chain.append(*record)
    return chain


def proposal_facts(proposal: Proposal) -> ProposalFacts:
    body = proposal.body
    return {
        "proposal": proposal.id.hex(),
        "proposer_id": body.proposer.hex(),
        "subject": body.subject.value,
        "action": body.action,
        "details": plain_details(body.subject, body.details),
        "created_ms": body.created_ms,
        "deadline_ms": body.deadline_ms,
    }


def ballot_facts(ballot: BallotBody) -> results.Ballot:
    return {"voter_id": ballot.voter.hex(), "choice": choice_name(ballot.choice), "reason": ballot.reasoning or None}


def choice_name(choice: Choice) -> results.Choice:
    return cast(results.Choice, choice.name)


def outcome_facts(chain: Chain, outcome: Outcome) -> OutcomeFacts:
    held = chain.blocks(outcome.height, 0) if outcome.height >= chain.first else []
    return {
        "status": cast(DecidedStatus, outcome.status.value),
        "void": outcome.void or None,
        "height": outcome.height,
        "decided_ms": outcome.time_ms,
        "tally": tally_facts(outcome.tally),
        "certificate": held[0][1].hex() if held else None,
    }


def name_of(chain: Chain, swarm: SwarmId) -> str:
    """Return a swarm's name. For a former member, return its last name."""
    member = chain.state.membership.everyone.get(swarm)
    return swarm.hex() if member is None else member.name


def tally_facts(tally: Tally) -> results.Tally:
    return {"approve": tally.approve, "reject": tally.reject, "abstain": tally.abstain, "total": tally.total}
