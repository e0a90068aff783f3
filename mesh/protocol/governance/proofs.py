"""Builds the proof of a decision: a document that anyone with the genesis can verify, member or not.

The document holds the certified blocks up to the decision, or a certified state in place of earlier blocks. A
verifier replays them from the genesis and must get the identical document, so no field can be altered. Swarms appear
by id, because their names may change later. It has all blocks since the proposal, so it proves the ballots too.

    chain = replay(genesis, proof)         # raises RemoteError where a block does not follow, or is not certified
    document(chain, proposal, proof) == what was handed over
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from consensus.chain import Chain
from consensus.governance.actions import plain_details
from consensus.governance.proposals import BallotBody, Proposal, ProposalId
from consensus.governance.state import Outcome
from consensus.governance.tally import Tally
from consensus.history import Record
from mesh.protocol.governance.ballots import cast_on
from wire.ids import SwarmId


def document(chain: Chain, proposal: ProposalId, proof: Sequence[Record] | None = None) -> dict[str, object]:
    """Return the decision on `proposal` with `proof`, by default a short one. `chain` must retain the outcome."""
    outcome = chain.standing.outcomes[proposal]
    ballots, opened = cast_on(chain, proposal, outcome.height)
    return {
        "federation_id": chain.federation_id.hex(),
        "federation_name": chain.genesis.name,
        **proposal_facts(outcome.proposal),
        **outcome_facts(chain, outcome),
        "votes": None if opened is None else list(map(ballot_facts, ballots)),
        "proof": list(map(_entry, chain.proof_of(outcome.height, opened) if proof is None else proof)),
    }


def _entry(record: Record) -> dict[str, str]:
    """Format a block and its certificate, with the preceding state if earlier blocks are left out."""
    entry = {"block": record.block.hex(), "certificate": record.certificate.hex()}
    return entry if record.state is None else {**entry, "state": record.state.hex()}


def replay(genesis: bytes, proof: Iterable[Record]) -> Chain:
    """Build a chain from these records, validating each. Raises RemoteError."""
    chain = Chain.from_genesis(genesis)
    for record in proof:
        chain.append(*record)
    return chain


def proposal_facts(proposal: Proposal) -> dict[str, object]:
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


def ballot_facts(ballot: BallotBody) -> dict[str, object]:
    return {"voter_id": ballot.voter.hex(), "choice": ballot.choice.name, "reason": ballot.reasoning or None}


def outcome_facts(chain: Chain, outcome: Outcome) -> dict[str, object]:
    held = chain.blocks(outcome.height, 0) if outcome.height >= chain.first else []
    return {
        "status": outcome.status.value,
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


def tally_facts(tally: Tally) -> dict[str, int]:
    return {"approve": tally.approve, "reject": tally.reject, "abstain": tally.abstain, "total": tally.total}
