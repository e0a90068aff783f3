"""A node starts from the last checkpoint on its disk, or replays the blocks if that is missing or damaged."""

from __future__ import annotations

import pytest

from consensus import checkpoint
from consensus.chain import Chain
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import BlockRecord
from mesh.protocol.node.assembly import Recovered, load_chain
from mesh.protocol.node.compaction import CHAIN_FILE, CHECKPOINT_FILE
from tests.support.long_chains import told
from wire import cbor, keys


def on_disk(chain: Chain, compacted: int, saved: bytes | None) -> Recovered:
    """Return a recovered store with the first `compacted` blocks in a snapshot, and the rest in the journal."""
    bodies = [cbor.encode_struct(BlockRecord(*record)) for record in chain.records()]
    snapshots = {CHAIN_FILE: cbor.encode(bodies[:compacted])} | ({CHECKPOINT_FILE: saved} if saved else {})
    return Recovered(records=[(RecordKind.BLOCK, body) for body in bodies[compacted:]], snapshots=snapshots)


def saved_by(chain: Chain) -> bytes:
    newest = chain.checkpoints.newest(chain.height)
    assert newest is not None
    return checkpoint.encode(chain.saved(newest))


@pytest.mark.long
@pytest.mark.parametrize("compacted", [0, 20, 10_000], ids=["journal", "both", "snapshot"])
@pytest.mark.parametrize("state", ["good", "missing", "cut", "of another chain"])
def test_a_start_verifies_only_the_blocks_after_a_valid_checkpoint(state: str, compacted: int) -> None:
    chain, verified = told().chain, 0
    good = saved_by(chain)
    saved = {"good": good, "missing": None, "cut": good[:-1], "of another chain": saved_by(told(1, 5).chain)}[state]

    def verify(*signed: bytes) -> bool:
        nonlocal verified
        verified += 1
        return keys.verify(*signed)

    begun = Chain.from_genesis(chain.genesis.raw, verify)
    assert load_chain(begun, on_disk(chain, compacted, saved)) == 0
    assert (begun.state, begun.records()) == (chain.state, chain.records())
    assert (verified < 8 * 2 * chain.checkpoints.spacing) is (state == "good"), verified
