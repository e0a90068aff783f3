"""Properties S1, S2, S8: one valid block is decided at each height, and produces the same state everywhere.

Each new block of an honest node is compared with the other nodes' blocks at that height. The block is also appended
to a reference chain, which has no injected bugs.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.base import Checker, PerProcess
from chaos.checkers.consensus.statements import promised
from chaos.simulator.host import Running
from chaos.simulator.world import World
from consensus.blocks import block_hash


class Decided(Checker):
    """Checks that honest nodes decide the same valid block at each height."""

    name = "decided"

    def __init__(self) -> None:
        self._blocks: dict[int, bytes] = {}
        self._seen: PerProcess[list[int]] = PerProcess(lambda: [0])

    def grew(self, world: World, process: Running) -> Iterator[str]:
        chain, seen = process.node.context.chain, self._seen.of(process)
        if process.host.byzantine or chain.height <= seen[0] or not promised(world):
            return
        world.ledger.follow(chain)
        seen[0] = max(seen[0], chain.first - 1)  # the node does not hold the blocks that state sync skipped
        for block, _ in chain.tail(seen[0] + 1):
            seen[0] += 1
            digest = block_hash(block)
            if self._blocks.setdefault(seen[0], digest) != digest:
                yield f"the node's block at height {seen[0]} differs from that of other nodes"
        if world.ledger.fault:
            yield world.ledger.fault
        synced = 1 < chain.first <= chain.height <= world.ledger.height
        if synced and chain.state != world.ledger.state(chain.height):
            yield (
                f"the state after state sync at height {chain.height} differs from the result of replaying the blocks"
            )
