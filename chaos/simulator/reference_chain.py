"""The reference chain, or ledger, against which the checkers compare the nodes.

It contains every block that an honest node has stored, validated by code without injected bugs, and the voters at
each height.

    ledger.follow(chain)        append a node's new blocks; `fault` describes an invalid one
    ledger.voters(height)       the voters of that height
    ledger.state(height)        the state after that height

Agreement is guaranteed only while any two quorums share an honest voter (`promised`). If a scenario corrupts more
voters than that allows, any decision is possible and the agreement checks are skipped.
"""

from __future__ import annotations

from collections.abc import Collection

from consensus.blocks import block_hash
from consensus.chain import Chain
from consensus.membership import Membership, MemberState
from consensus.quorum import QuorumName, QuorumSetting
from consensus.state import State
from consensus.validators import ValidatorSet
from wire import keys
from wire.errors import RemoteError
from wire.ids import Digest, SwarmId


class Ledger:
    """The simulator's reference chain, which tracks the longest chain that any honest node has stored."""

    def __init__(self, founded: Chain, verify: keys.Verify) -> None:
        self.chain = Chain(founded.genesis, verify)
        self.fault = ""  # why a node's block is invalid, if one is
        self._states: list[State] = [self.chain.state]
        self._voters: list[ValidatorSet] = []  # of height 1, 2, …
        self._hashes: list[Digest] = [self.chain.head_hash]
        self._epochs: dict[int, ValidatorSet] = {}
        self._founded = founded.epoch
        self._promised = True
        self._judged: tuple[frozenset[SwarmId], int] = frozenset(), 0
        self.follow(founded)

    # reading

    @property
    def height(self) -> int:
        return self.chain.height

    def hash(self, height: int) -> Digest | None:
        """Return the block hash at `height`, or None if the chain has not reached that height."""
        return self._hashes[height] if height < len(self._hashes) else None

    def state(self, height: int) -> State:
        """Return the state after the block at `height`."""
        return self._states[height]

    def voters(self, height: int) -> ValidatorSet:
        """Return the voters for the block at `height`, which must be at most one greater than the chain's height."""
        return self._voters[height - 1] if height <= len(self._voters) else self.chain.validators()

    def epoch(self, number: int) -> ValidatorSet | None:
        """Return the voters of an epoch, or None if no node has reached it."""
        now = self.chain.validators()
        return now if now.epoch == number else self._epochs.get(number)

    # growing

    def follow(self, chain: Chain) -> None:
        """Append the blocks of `chain` that are not in the reference chain yet."""
        while not self.fault and self.chain.height < chain.height:
            if self.chain.height + 1 < chain.first:
                return  # state sync skipped that block; the node that served the state has it
            block, certificate = chain.blocks(self.chain.height + 1, 0)[0]
            voters = self.chain.validators()
            try:
                self.chain.append(block, certificate)
            except RemoteError as error:
                self.fault = f"block {self.chain.height + 1} is invalid: {error.detail}"
                return
            self._voters.append(voters)
            self._epochs[voters.epoch] = voters
            self._states.append(self.chain.state)
            self._hashes.append(block_hash(block))

    # guarantees

    def promised(self, liars: Collection[SwarmId]) -> bool:
        """Return True if agreement is guaranteed despite the Byzantine swarms in `liars`.

        In every epoch so far, the total voting weight of those swarms must be less than the minimum overlap of two
        quorums.
        """
        judged = frozenset(liars), self.chain.epoch
        if self._promised and judged != self._judged:
            self._judged = judged
            sets = [voters for epoch, voters in self._epochs.items() if epoch >= self._founded]
            sets.append(self.chain.validators())
            self._promised = all(voters.weight(liars) < shared(voters) for voters in sets)
        return self._promised


def may_decide(running: Collection[SwarmId], membership: Membership) -> bool:
    """Return True if the swarms in `running` form a quorum according to the table in docs/operating/members.md.

    This deliberately ignores the nodes' own validator set, weights and suspensions. If it relied on them, a bug that
    wrongly removed a voter would stall the federation without being reported.
    """
    counted = [m for m in membership.members() if m.state not in (MemberState.LEARNER, MemberState.QUARANTINED)]
    weights = {member.swarm: member.certified_weight for member in counted}
    # Cap the weights so that no member has a third of the total.
    while max(weights.values()) > (cap := max(1, (sum(weights.values()) - 1) // 3)):
        weights = {swarm: min(weight, cap) for swarm, weight in weights.items()}
    few = membership.peak <= 3 and membership.setting is QuorumSetting.AUTO
    needed = least(QuorumName.MAJORITY if few else QuorumName.TWO_THIRDS, sum(weights.values()))
    return sum(weights[m.swarm] for m in counted if m.swarm in running and m.state != MemberState.EXPIRED) >= needed


def shared(voters: ValidatorSet) -> int:
    """Return the minimum voting weight that any two quorums have in common."""
    return 2 * quorum(voters) - voters.total


def quorum(voters: ValidatorSet) -> int:
    """Return the weight of the smallest quorum."""
    return least(voters.rule.name, voters.total)


def least(rule: QuorumName, total: int) -> int:
    """Return the minimum voting weight that satisfies the quorum rule `rule`, given the `total` weight.

    This is computed independently of the node's code.
    """
    return total // 2 + 1 if rule is QuorumName.MAJORITY else 2 * total // 3 + 1
