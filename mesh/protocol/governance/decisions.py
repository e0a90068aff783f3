"""Formats open proposals and decisions as JSON values, for `proposals`, `decisions` and waiting commands."""

from __future__ import annotations

from consensus.governance.actions import excluded_voter
from consensus.governance.proposals import BallotBody, Proposal, ProposalId
from consensus.governance.state import CUSTOM_ACTIONS, OpenProposal
from consensus.governance.state import Outcome as Decision
from consensus.governance.tally import Status, count
from mesh.protocol.commands import Failure, Outcome, Success
from mesh.protocol.core.context import Context
from mesh.protocol.governance import deferred, proofs
from mesh.protocol.governance.ballots import cast_on
from wire.ids import SwarmId
from wire.time import Instant
from zenmesh import results


def open_proposals(context: Context, now: Instant) -> list[results.OpenProposal]:
    """Return every open proposal with its ballots so far, oldest first."""
    return [_open_row(context, entry, now) for entry in context.chain.standing.open.values()]


def with_votes(context: Context, now: Instant) -> list[results.OpenProposal]:
    """Like `open_proposals`, but with each ballot's reason. This reads blocks, so `status` does not use it."""
    rows = open_proposals(context, now)
    for row, entry in zip(rows, context.chain.standing.open.values(), strict=True):
        row["votes"] = _open_votes(context, entry)
    return rows


def decided(context: Context, since: int = 0, limit: int | None = None) -> list[results.Decision]:
    """Return the stored decisions at or above the block height `since`, oldest first.

    If `limit` is given, return only the newest `limit` decisions.
    """
    found = [outcome for outcome in context.chain.standing.outcomes.values() if outcome.height >= since]
    return [outcome_row(context, outcome) for outcome in (found[-limit:] if limit else found)]


def outcome_of(context: Context, proposal: ProposalId) -> Success:
    standing = context.chain.standing
    return Success(result=outcome_row(context, standing.outcomes[deferred.id_on_chain(standing, proposal)]))


def outcomes_by_prefix(context: Context, prefix: str) -> list[Decision]:
    """Return the decisions whose proposal ID starts with `prefix`.

    A deferred proposal waits for a rules upgrade, and has no decision of its own if that upgrade fails. Searching for
    such a proposal's ID returns the decision on the failed upgrade.
    """

    def matches(outcome: Decision) -> bool:
        failed = outcome.status is not Status.APPROVED
        ids = outcome.proposal.id, *([deferred.public_id(outcome.proposal)] if failed else [])
        return any(one.hex().startswith(prefix) for one in ids)

    return list(filter(matches, context.chain.standing.outcomes.values())) if prefix else []


def adopted_rules(context: Context, proposal: Proposal) -> int | None:
    """If `proposal` is the rules upgrade that a deferred proposal is waiting for, return its target version.

    Return None for any other proposal, or if the federation already uses that version. See `deferred.py`.
    """
    is_newer = context.chain.standing.protocol_version < CUSTOM_ACTIONS
    return CUSTOM_ACTIONS if is_newer and deferred.is_adoption(proposal) else None


def rules_needed_by(context: Context, proposal: ProposalId) -> int | None:
    """Return the rules version that an open proposal requires, or None if no rules upgrade is required.

    `proposal` is the user-visible ID. For a deferred proposal, this differs from the ID on the chain.
    """
    standing = context.chain.standing
    entry = standing.open.get(deferred.id_on_chain(standing, proposal))
    return None if entry is None else adopted_rules(context, entry.proposal)


def find(context: Context, beginning: str) -> Outcome:
    """Find a decision by ID prefix. The result includes a proof that anyone with the genesis can verify."""
    standing = context.chain.standing
    found = [outcome.proposal.id for outcome in outcomes_by_prefix(context, beginning)]
    if len(found) == 1 and standing.outcomes[found[0]].height < context.chain.first:
        return Failure.rejected(
            "cannot prove this decision: this node synced from a checkpoint and has no blocks before height"
            f" {context.chain.first}. Run the command on another member's node"
        )
    if len(found) == 1:
        return Success(result=proofs.document(context.chain, found[0]))
    if found:
        message = f"the ID prefix {beginning!r} matches {len(found)} decisions: specify a longer prefix"
    elif undecided_by_prefix(context, beginning):
        message = f"proposal {beginning!r} has not been decided yet: see `zenmesh proposals`"
    else:
        message = f"no stored decision has an ID starting with {beginning!r}: run `zenmesh decisions` to list them"
    return Failure.usage(message)


def undecided_by_prefix(context: Context, prefix: str) -> list[ProposalId]:
    """Return the IDs of the open or deferred proposals that start with `prefix`."""
    chain = context.chain
    ids = {*chain.standing.open, *deferred.undecided_ids(chain.standing, chain.time_ms)}
    return sorted(one for one in ids if one.hex().startswith(prefix))


def question(context: Context, proposal: Proposal) -> dict[str, object]:
    """Format a proposal for the hook or operator that decides this queen's vote."""
    return {
        "federation_id": context.federation.hex(),
        "swarm": context.me.name,
        "proposer": proofs.name_of(context.chain, proposal.proposer),
        **proofs.proposal_facts(deferred.deferred_by(context, proposal) or proposal),
        **({"adopts_rules": rules} if (rules := adopted_rules(context, proposal)) else {}),
    }


def yet_to_vote(context: Context, entry: OpenProposal) -> list[str]:
    """Return the names of the voters that have not voted on an open proposal."""
    done = {*entry.ballots, excluded_voter(entry.proposal.body)}
    return sorted(
        context.name_of(one.swarm) for one in context.chain.validators().validators if one.swarm not in done
    )


def _open_row(context: Context, entry: OpenProposal, now: Instant) -> results.OpenProposal:
    chain = context.chain
    facts = proofs.proposal_facts(deferred.deferred_by(context, entry.proposal) or entry.proposal)
    tally = count(entry.ballots, chain.validators(), excluded_voter(entry.proposal.body))
    row: results.OpenProposal = {
        "proposer": proofs.name_of(chain, entry.proposal.proposer),
        "proposal": facts["proposal"],
        "proposer_id": facts["proposer_id"],
        "subject": facts["subject"],
        "action": facts["action"],
        "details": facts["details"],
        "created_ms": facts["created_ms"],
        "deadline_ms": facts["deadline_ms"],
        "status": Status.OPEN.value,
        "height": entry.height,
        "ballots": {proofs.name_of(chain, swarm): proofs.choice_name(one) for swarm, one in entry.ballots.items()},
        "waits_for": yet_to_vote(context, entry),
        "tally": proofs.tally_facts(tally),
        "left_s": max(0, facts["deadline_ms"] - context.chain_ms(now)) / 1000,
    }
    if rules := adopted_rules(context, entry.proposal):
        row["adopts_rules"] = rules
    return row


def _open_votes(context: Context, entry: OpenProposal) -> list[results.Ballot]:
    """Return the ballots on an open proposal.

    A ballot's reason is None if the ballot is in a block that this node skipped by state sync.
    """
    held = cast_on(context.chain, entry.proposal.id, context.chain.height).ballots
    voters = {ballot.voter for ballot in held}
    skipped: list[results.Ballot] = [
        {
            "voter": proofs.name_of(context.chain, swarm),
            "voter_id": swarm.hex(),
            "choice": proofs.choice_name(choice),
            "reason": None,
        }
        for swarm, choice in entry.ballots.items()
        if swarm not in voters
    ]
    return skipped + [_vote_row(context, ballot) for ballot in held]


def outcome_row(context: Context, outcome: Decision) -> results.Decision:
    ballots, opened = cast_on(context.chain, outcome.proposal.id, outcome.height)
    row: results.Decision = {
        "proposer": proofs.name_of(context.chain, outcome.proposal.proposer),
        **proofs.proposal_facts(outcome.proposal),
        **proofs.outcome_facts(context.chain, outcome),  # type: ignore[typeddict-item]  # `custom_proposal` is set below
        "votes": None if opened is None else [_vote_row(context, ballot) for ballot in ballots],
    }
    if custom := deferred.failed_with(row):
        row["custom_proposal"] = custom
    return row


def _vote_row(context: Context, ballot: BallotBody) -> results.Ballot:
    return {"voter": proofs.name_of(context.chain, SwarmId(ballot.voter)), **proofs.ballot_facts(ballot)}
