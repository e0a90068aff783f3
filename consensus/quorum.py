"""Computes quorums from voting weights, and selects the quorum rule for an epoch.

    quorum       3w > 2W    decides a block; two quorums share an honest member if less than 1/3 is Byzantine
    weak quorum  3w ≥ W     includes at least one honest member
    majority     2w > W

With up to three members, no quorum rule can tolerate a Byzantine member. Such small federations therefore decide by
simple majority by default, so that two of three members can continue if the third crashes. The rule is fixed for each
epoch, and never depends on which members are reachable.
"""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass
from enum import StrEnum

from wire.ids import SwarmId

SMALL_FEDERATION = 3  # with up to this many members, a majority decides


class QuorumSetting(StrEnum):
    """The genesis parameter `quorum`: AUTO picks the rule by member count; BYZANTINE always needs over two thirds."""

    AUTO = "auto"
    BYZANTINE = "byzantine"


class QuorumName(StrEnum):
    """The name of the quorum rule that applies in an epoch."""

    MAJORITY = "majority"
    TWO_THIRDS = "two-thirds"


def reaches_quorum(weight: int, total: int) -> bool:
    """Return True if `weight` is more than two thirds of `total`."""
    return 3 * weight > 2 * total


def reaches_weak_quorum(weight: int, total: int) -> bool:
    """Return True if `weight` is at least one third of `total`."""
    return 3 * weight >= total


def reaches_majority(weight: int, total: int) -> bool:
    """Return True if `weight` is more than half of `total`."""
    return 2 * weight > total


@dataclass(frozen=True, slots=True)
class QuorumRule:
    """The quorum rule of one epoch. `members` is the number of members, whatever their state."""

    setting: QuorumSetting
    members: int

    @property
    def name(self) -> QuorumName:
        small = self.members <= SMALL_FEDERATION and self.setting is QuorumSetting.AUTO
        return QuorumName.MAJORITY if small else QuorumName.TWO_THIRDS

    def reached(self, weight: int, total: int) -> bool:
        """Return True if `weight` is a quorum of `total`."""
        return (reaches_majority if self.name is QuorumName.MAJORITY else reaches_quorum)(weight, total)

    def needed(self, total: int) -> int:
        """Return the smallest weight that is a quorum of `total`."""
        return total // 2 + 1 if self.name is QuorumName.MAJORITY else 2 * total // 3 + 1


def clamped(weights: dict[SwarmId, int]) -> dict[SwarmId, int]:
    """Cap `weights` so that no single member can block decisions.

    The cap is the highest value that does not exceed ⌊(W-1)/3⌋, where W is the total after capping. With up to three
    members, every weight becomes 1.
    """
    if len(weights) <= SMALL_FEDERATION:
        return dict.fromkeys(weights, 1)

    def too_much(level: int) -> bool:
        return 3 * level >= sum(min(weight, level) for weight in weights.values())

    # With four or more members, level 1 is never too high, and `too_much` is monotonic in the level. So a binary
    # search finds the cap quickly, however large a weight a certificate claims.
    level = bisect_left(range(1, max(weights.values()) + 1), True, key=too_much)
    return {swarm: min(weight, level) for swarm, weight in weights.items()}
