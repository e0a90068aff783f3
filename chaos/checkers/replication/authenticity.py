"""Property S11: every entry is signed by its owner.

Each new log head must be signed by its owner's queen key. The checker takes that key from the reference chain and
verifies the signature itself. The state that a node serves must match the signed root.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checkers.base import Checker
from chaos.simulator.host import Running
from chaos.simulator.world import World
from crdt import batch
from crdt.owner_log import Flag
from crdt.replica import Row
from wire import keys
from wire.errors import RemoteError


class Authentic(Checker):
    """Verifies the signature of each log head once per run, and each state root whenever it changes."""

    name = "authentic"

    def __init__(self) -> None:
        self._verified: dict[bytes, bytes] = {}  # maps an envelope to the state root that it signs

    def changed(self, world: World, process: Running, rows: Sequence[Row]) -> Iterator[str]:
        for row in rows:
            head = process.node.context.replica.head(row.author)
            if head is None or row.flag is not Flag.LIVE:
                continue
            try:
                signed_root = self._root_of(world, row, head.envelope)
            except RemoteError as error:
                yield (
                    f"the node stores {world.owner(row.swarm).name}'s state without a valid signature: {error.detail}"
                )
            else:
                if signed_root != row.root:
                    yield f"the node's copy of {world.owner(row.swarm).name}'s state does not match the signed root"

    def _root_of(self, world: World, row: Row, envelope: bytes) -> bytes:
        known = self._verified.get(envelope)
        if known is None:
            signed = batch.parse_header(envelope)
            own = world.owner(row.swarm).home.queen.public  # used if the chain does not know the term
            key = world.ledger.chain.queen_key(row.swarm, row.term) or own
            batch.verify_header(signed, world.colony.federation, key, keys.verify)
            known = self._verified[envelope] = signed.header.state_root
        return known
