"""Detects queens that cast two different ballots on one proposal. The two ballots are the evidence.

The tally is correct even without this detection, because only the first ballot on the chain counts. But casting two
ballots is equivocation, so the queen is quarantined, just as it would be for voting for two blocks.

Ballots are recorded both when they are submitted and when they appear in a block. A ballot is recorded only if the
queen of its term signed it, so that nobody can plant a ballot in an honest queen's name. At most `MAX_BALLOTS` are
kept, and the oldest are dropped first.
"""

from __future__ import annotations

from consensus import evidence
from consensus.bft.votes import Contradiction
from consensus.blocks import MAX_BLOCK, BallotTx, Block, decode_tx
from consensus.governance.proposals import open_ballot
from mesh.protocol.core.context import Context
from wire import cbor
from wire.errors import RemoteError
from wire.ids import SwarmId

MAX_BALLOTS = 4096

Place = tuple[bytes, bytes, SwarmId, int]  # proposal, its hash, voter, term


class EquivocationDetector:
    """Records each voter's first ballot on each proposal.

    Blocks are scanned starting from the oldest open proposal.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._first: dict[Place, bytes] = {}  # b"" once the equivocation has been reported
        opened = (entry.height for entry in context.chain.standing.open.values())
        self._height = min(opened, default=context.chain.height + 1) - 1

    def of(self, voter: SwarmId) -> list[bytes]:
        """Return a voter's ballots on undecided proposals, the latest first."""
        chain = self._context.chain
        open_ones = {place: ballot for place, ballot in self._first.items() if place[2] == voter and ballot}
        return [
            ballot
            for (proposal, *_), ballot in reversed(open_ones.items())
            if proposal not in chain.standing.outcomes and proposal not in chain.replays
        ]

    def heard(self, tx: bytes) -> Contradiction | None:
        """Record the ballot in `tx`, if any. Return a contradiction if it differs from the voter's first ballot."""
        try:
            body = decode_tx(tx)
            return self._saw(body.ballot) if isinstance(body, BallotTx) else None
        except RemoteError:
            return None  # transaction validation reports the error

    def grew(self) -> list[Contradiction]:
        """Scan the new blocks, and return any conflicting ballots that they reveal."""
        chain, found = self._context.chain, []
        while self._height < chain.height:
            self._height = max(self._height + 1, chain.first)
            block = cbor.decode_as(chain.blocks(self._height, 0)[0][0], Block, MAX_BLOCK)
            found += [contradiction for tx in block.txs if (contradiction := self.heard(tx)) is not None]
        return found

    def _saw(self, ballot: bytes) -> Contradiction | None:
        """Record a ballot, and return a contradiction if it differs from the voter's first. Raises RemoteError."""
        context = self._context
        body, signer = open_ballot(ballot, context.federation, context.verify)
        voter = SwarmId(body.voter)
        if context.chain.queen_key(voter, body.term) != signer:
            return None
        place = body.proposal, body.proposal_hash, voter, body.term
        first = self._first.setdefault(place, ballot)
        while len(self._first) > MAX_BALLOTS:
            del self._first[next(iter(self._first))]
        if first in (ballot, b""):
            return None
        evidence.convicted(first, ballot, context.federation, context.verify)
        self._first[place] = b""
        return Contradiction(voter, first, ballot)
