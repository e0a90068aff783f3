"""Pending writes become batches, limited by number and by bytes."""

from __future__ import annotations

import pytest

from crdt.ops import Op, OpKind
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import Success
from mesh.protocol.effects import Persist, Reply
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.memory import COLLECTION
from mesh.protocol.replication.quorum_contact import QuorumContact
from mesh.protocol.replication.signing import Signing
from mesh.protocol.replication.writer import Write, Writer
from tests.support.small_swarms import formed

KEY = "k%05d"  # 6 bytes


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("sizes", "config", "batches"),
    [
        pytest.param([10] * 8, NodeConfig(), 1, id="together"),
        pytest.param([10] * 8, NodeConfig(flush_ops=3), 3, id="by number"),
        pytest.param([10] * 257, NodeConfig(flush_ops=257), 2, id="more ops than the protocol allows"),
        pytest.param([94] * 8, NodeConfig(flush_bytes=400), 2, id="by bytes of keys and values"),
        pytest.param([95] * 8, NodeConfig(flush_bytes=400), 3, id="one byte more"),
        pytest.param([500] * 3, NodeConfig(flush_bytes=400), 3, id="each over the bound by itself"),
        pytest.param([94, 94, 94, 300], NodeConfig(flush_bytes=400), 2, id="a large one behind small ones"),
    ],
)
def test_writes_that_wait_are_written_in_batches(sizes: list[int], config: NodeConfig, batches: int) -> None:
    sim = formed("alpha", config=config)
    node, out = sim.node("alpha"), Outbox()
    writer = Writer(node.context, node.services.find(QuorumContact), node.services.find(Signing))
    for number, size in enumerate(sizes):
        op = Op(collection=COLLECTION, key=KEY % number, kind=OpKind.PUT, value=b"v" * size, observed=())
        writer.submit(Write(request_id=number, op=op, replicated=False), out)
    writer.flush_all(sim.world.now, out)
    assert [type(effect.outcome) for effect in out.effects if isinstance(effect, Reply)] == [Success] * len(sizes)
    assert sum(isinstance(effect, Persist) for effect in out.effects) == batches
