"""Collects the accusations against one voter in an epoch, and selects those that prove its failure.

Only each accuser's latest accusation is kept. Accusations count together only if they refer to the same incarnation.
The incarnation with the most accusing weight is used, rather than the highest one, because a single Byzantine accuser
could make up a higher incarnation and void all other accusations.

A certificate needs more than half of the weight, so it does not have to include every accusation. It is invalid if
any of its accusations is too old or future-dated by the time it is ordered, so the freshest are chosen first.
Accusations dated ahead of this node's clock are chosen last. They are not discarded, because the cause may just be
clock skew.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from consensus.accusations import Accusation, confirmed
from consensus.succession import ACCUSED_FOR_MS, CLOCKS_APART_MS
from consensus.validators import ValidatorSet
from wire.ids import SwarmId
from wire.time import Instant

Words = dict[SwarmId, tuple[Accusation, bytes]]  # by accuser: the parsed accusation and its bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class FailureEvidence:
    """The evidence that a backup needs for a takeover.

    `since` is the time of the failure. `seq` is the highest sequence number of the queen's log that any accuser has.
    """

    since: Instant
    seq: int
    accusations: tuple[bytes, ...]


@dataclass(slots=True)
class Case:
    """The accusations against one voter that apply to the current epoch and the voter's current incarnation."""

    said: Words = field(default_factory=dict)
    accused_at: Instant | None = None  # when this node last accused the voter
    failed_at: Instant | None = None
    forwarded_at: Instant | None = None  # when this node, as the collector, last forwarded the accusations

    def reopen(self) -> None:
        """Clear the voter's accused and failed status, because it has responded or refuted the accusations."""
        self.accused_at = self.forwarded_at = self.failed_at = None

    def hear(self, body: Accusation, raw: bytes) -> None:
        """Record an accusation if it is newer than the same accuser's previous one."""
        accuser = SwarmId(body.accuser)
        known = self.said.get(accuser)
        if known is None or (known[0].incarnation, known[0].made_ms) < (body.incarnation, body.made_ms):
            self.said[accuser] = body, raw

    def against(self, voters: ValidatorSet, wall_ms: int) -> Words:
        """Return the accusations that count against the voter.

        Accusations that would be invalid by the time they are ordered are ignored. The rest are grouped by
        incarnation, and the group with the most weight is returned.
        """
        oldest, latest = wall_ms - ACCUSED_FOR_MS + CLOCKS_APART_MS, wall_ms + CLOCKS_APART_MS
        self.said = {accuser: said for accuser, said in self.said.items() if said[0].made_ms > oldest}
        counted: dict[int, Words] = {}
        for accuser, said in sorted(self.said.items()):
            if said[0].made_ms <= latest:
                counted.setdefault(said[0].incarnation, {})[accuser] = said
        heaviest = max(counted, key=lambda which: (voters.weight(counted[which]), which), default=None)
        return {} if heaviest is None else counted[heaviest]


def proof(accused: SwarmId, against: Words, voters: ValidatorSet, wall_ms: int) -> Words:
    """Select accusations, freshest first, until there are enough to confirm the failure.

    If there are too few to confirm the failure, return all of the accusations.
    """
    chosen: Words = {}
    for accuser, said in sorted(against.items(), key=lambda word: _doubtful(word[1][0].made_ms, wall_ms)):
        chosen[accuser] = said
        if confirmed(accused, chosen, voters):
            break
    return chosen


def _doubtful(made_ms: int, wall_ms: int) -> tuple[bool, int]:
    """Return a sort key that ranks an accusation dated `made_ms` by its risk of being rejected by the chain.

    Fresh accusations sort first, then older ones, then those dated in the future.
    """
    return made_ms > wall_ms, abs(made_ms - wall_ms)
