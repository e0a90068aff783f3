"""Replay protection for decided proposals whose outcomes have already been evicted from the state.

A ballot refers only to its proposal, not to a block. So an attacker could resubmit an evicted proposal before its
deadline, together with the ballots from old blocks, and have it decided again without any voter's consent.

This module keeps an index of evicted proposals. Block validation cannot depend on the index, because the index is
missing on nodes that caught up by state sync. The index affects only how a queen votes: the queen does not vote for a
block that reopens an evicted proposal, and casts no ballot on the proposal. The replay fails as long as queens with a
third of the weight remember the proposal.
"""

from __future__ import annotations

from collections.abc import Iterable

from consensus.blocks import ProposalTx, decode_tx
from consensus.governance.proposals import ProposalId, peek_proposal
from consensus.governance.state import GovernanceState

MOST = 1 << 16


class Replays:
    """Remembers evicted proposals until their deadlines. When full, it drops the earliest deadlines first."""

    def __init__(self, until_ms: dict[ProposalId, int] | None = None) -> None:
        self._until_ms = until_ms or {}
        self._swept_at = 1024

    def rows(self) -> tuple[tuple[ProposalId, int], ...]:
        """Return each proposal with its deadline, to be saved with the chain's state."""
        return tuple(self._until_ms.items())

    def copy(self) -> Replays:
        return Replays(dict(self._until_ms))

    def note(self, before: GovernanceState, after: GovernanceState, time_ms: int) -> None:
        """Record the proposals that a block evicted from the state.

        `before` and `after` are the states before and after the block, and `time_ms` is the block's time.
        """
        if before.forgotten == after.forgotten:
            return
        gone = (outcome for key, outcome in before.outcomes.items() if key not in after.outcomes)
        self._until_ms.update((o.proposal.id, o.proposal.body.deadline_ms) for o in gone)
        if len(self._until_ms) > self._swept_at:
            left = sorted(self._until_ms.items(), key=lambda item: item[1], reverse=True)[:MOST]
            self._until_ms = {key: until for key, until in left if until > time_ms}
            self._swept_at = 2 * len(self._until_ms) + 1024

    def __len__(self) -> int:
        return len(self._until_ms)

    def __contains__(self, proposal: ProposalId) -> bool:
        return proposal in self._until_ms

    def within(self, txs: Iterable[bytes]) -> bool:
        """Whether one of the valid transactions `txs` reopens an evicted proposal."""
        bodies = map(decode_tx, txs) if self._until_ms else ()
        return any(isinstance(body, ProposalTx) and peek_proposal(body.proposal).proposal in self for body in bodies)
