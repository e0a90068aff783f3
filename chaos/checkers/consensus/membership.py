"""Properties S1, S8: at every height, all honest nodes have the same block and therefore the same membership."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.base import Checker
from chaos.checkers.consensus.statements import promised
from chaos.simulator.host import Running
from chaos.simulator.world import World


class OneChain(Checker):
    """Checks that all honest nodes have the same block hash and membership at each height."""

    name = "one-chain"

    def __init__(self) -> None:
        self._heads: dict[int, bytes] = {}
        self._members: dict[int, bytes] = {}

    def grew(self, world: World, process: Running) -> Iterator[str]:
        chain = process.node.context.chain
        if process.host.byzantine or not promised(world):
            return
        if self._heads.setdefault(chain.height, chain.head_hash) != chain.head_hash:
            yield f"the node's block at height {chain.height} differs from that of other nodes"
        if self._members.setdefault(chain.height, chain.state_hash) != chain.state_hash:
            yield f"the node's membership at height {chain.height} differs from that of other nodes"
