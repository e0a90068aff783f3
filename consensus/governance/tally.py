"""Counts a proposal's ballots, and decides whether it is APPROVED, REJECTED, EXPIRED or still open.

    APPROVED   approve > τ·W          REJECTED   approve + outstanding ≤ τ·W          else open, until the deadline

FEDERATION_POLICY uses the epoch's quorum rule, and τ is one half for the other subjects. Voters and weights
come from the epoch of the block in which the ballots are counted, so the ballot of a departed member no longer
counts. The target of an expulsion cannot vote, and its weight is excluded from the total W. ABSTAIN reduces the
outstanding weight.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

from consensus.governance.proposals import Choice, Subject
from consensus.quorum import reaches_majority
from consensus.validators import ValidatorSet
from wire.ids import SwarmId


class Status(StrEnum):
    """The status of a proposal."""

    OPEN = "OPEN"
    APPROVED = "APPROVED"
    REJECTED = "REJECTED"
    EXPIRED = "EXPIRED"


@dataclass(frozen=True, slots=True, kw_only=True)
class Tally:
    """The voting weight behind each choice on a proposal, and the total weight of the voters."""

    approve: int
    reject: int
    abstain: int
    total: int

    @property
    def outstanding(self) -> int:
        """The total weight of the voters that have not voted yet."""
        return self.total - self.approve - self.reject - self.abstain


def count(ballots: Mapping[SwarmId, Choice], voters: ValidatorSet, without: SwarmId | None = None) -> Tally:
    """Sum the voters' weights for each choice. The member `without` is left out of the sums and of the total."""
    weights = dict.fromkeys(Choice, 0)
    total = voters.total
    for validator in voters.validators:
        if validator.swarm == without:
            total -= validator.weight
        elif validator.swarm in ballots:
            weights[ballots[validator.swarm]] += validator.weight
    return Tally(
        approve=weights[Choice.APPROVE],
        reject=weights[Choice.REJECT],
        abstain=weights[Choice.ABSTAIN],
        total=total,
    )


def judge(tally: Tally, subject: Subject, voters: ValidatorSet) -> Status:
    """Return whether a proposal is approved, rejected or still open, given its `tally`. The deadline is ignored."""
    reached = voters.rule.reached if subject is Subject.FEDERATION_POLICY else reaches_majority
    if reached(tally.approve, tally.total):
        return Status.APPROVED
    if not reached(tally.approve + tally.outstanding, tally.total):
        return Status.REJECTED
    return Status.OPEN
