"""Long chains for tests of state sync: votes, decisions, epochs, creators and queens.

story = Story(epochs=3, calm=20)          # a governed chain of 3 epochs, each with 20 ordinary blocks
records = story.course(height)            # what a member sends to a node at `height` for state sync
"""

from __future__ import annotations

from functools import cache

from consensus.blocks import RenewTx, encode_tx
from consensus.certificates import YEAR_MS
from consensus.chain import Chain
from consensus.history import HistoryRecord
from consensus.snapshot import encode
from consensus.state import State
from tests.support.chain_builder import CREATED_MS, ChainBuilder
from tests.support.replica_group import ballot_tx, proposal_tx
from tests.support.replica_harness import ReplicaHarness
from wire.ids import Digest

SPACING = 10


class Story:
    """A chain that grows by decisions, with a renewed certificate at the end of each epoch."""

    def __init__(self, epochs: int = 3, calm: int = 20, size: int = 4) -> None:
        self.harness = ReplicaHarness(size)
        self.chain = self.harness.chain
        self.chain.checkpoints.spacing = SPACING
        self.states: dict[int, State] = {self.chain.height: self.chain.state}
        self._number = 0
        for epoch in range(epochs):
            for _ in range(calm):
                self.decide()
            self.renew(epoch)
        for _ in range(2 * SPACING + 1):
            self.decide()

    def decide(self) -> None:
        """Append a block with a proposal and its ballots. Two of three proposals get the ballots of all members."""
        self._number += 1
        harness, names = self.harness, self.harness.order
        tx, raw = proposal_tx(harness.federation, names[self._number % len(names)], self._number, harness.wall_ms)
        ballots = [ballot_tx(harness.federation, name, self._number, raw) for name in names]
        half = ballots if self._number % 3 else ballots[:1]  # every third proposal stays open, and expires
        self.grow(tx, *half)

    def renew(self, number: int) -> None:
        """Change the validator set by renewing one certificate."""
        name = self.harness.order[number % len(self.harness.order)]
        end = CREATED_MS + YEAR_MS + 1 + number
        self.grow(encode_tx(RenewTx(self.harness.builder.certificate(name, not_after_ms=end))))

    def grow(self, *txs: bytes) -> None:
        self.harness.wall_ms += 1_000
        self.harness.grow(self.harness.block(1, *txs))
        self.states[self.chain.height] = self.chain.state

    def fresh(self) -> Chain:
        """Return a new chain with the same genesis and no blocks."""
        return Chain.from_genesis(self.chain.genesis.raw)

    def course(self, height: int = 0) -> list[HistoryRecord]:
        return self.chain.course(height, None, 1 << 30)

    def hash(self, height: int) -> Digest:
        """The state hash at a recorded height."""
        return self.states[height].hash

    def sync_to(self, height: int, *, whole: bool = True) -> HistoryRecord:
        """Return a state sync record: the block at `height`, its certificate, and the state before that block."""
        ((block, certificate),) = self.chain.blocks(height, 0)
        return HistoryRecord(block, certificate, encode(self.states[height - 1], whole=whole))


@cache
def told(epochs: int = 3, calm: int = 20) -> Story:
    """A cached, read-only `Story`."""
    return Story(epochs, calm)


def caught_up(chain: Chain, story: Story) -> Chain:
    """Catch up as a node does: state sync, then blocks."""
    for record in story.course(chain.height):
        chain.append(*record)
    for block, certificate in story.chain.blocks(chain.height + 1, 1 << 30):
        chain.append(block, certificate)
    return chain


def creators(blocks: int) -> ChainBuilder:
    """A chain that its creator governs alone."""
    builder = ChainBuilder()
    builder.chain.checkpoints.spacing = SPACING
    builder.order(builder.approve("beta"))
    for number in range(blocks):
        builder.order(builder.bump("beta", number + 2))
    return builder
