"""After a member leaves cleanly, the others become operational again, or say whom they wait for."""

from __future__ import annotations

import pytest

from consensus.blocks import block_hash, leave_tx, sign_core
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.messages import BlockRecord, ChainBlocks
from mesh.protocol.trace import TraceKind
from tests.support.governed import put, sim_of, status
from tests.support.outcomes import mentions
from tests.support.small_swarms import SimFederation, formed
from wire import cbor
from wire.frame import pack_message
from wire.ids import swarm_id_of
from wire.time import SECOND
from wire.types import Channel, MessageType


def leave(sim: SimFederation, name: str) -> None:
    """Deliver the LEAVE transaction of swarm `name` to the creator, alpha."""
    swarm = sim.swarms[name]
    federation = sim.node("alpha").context.federation
    transaction = leave_tx(federation, swarm_id_of(swarm.root.public), swarm.term, swarm.queen())
    sim.world.hear(sim["alpha"], sim[name], Channel.MESH, pack_message(MessageType.TX_SUBMIT, transaction))


def reason(sim: SimFederation, name: str) -> str:
    return status(sim, name)["lifecycle_reason"]


def test_the_last_member_stays_operational_after_the_other_has_left() -> None:
    sim = formed("alpha", "beta")
    leave(sim, "beta")
    sim.world.run(30 * SECOND)
    assert sim.node("alpha").lifecycle is Lifecycle.OPERATIONAL
    put(sim, "alpha")


@pytest.mark.long
def test_one_of_three_leaves_and_the_others_stay_operational() -> None:
    sim = formed("alpha", "beta", "gamma")
    leave(sim, "beta")
    sim.world.run(30 * SECOND)
    assert sim.node("alpha").lifecycle is sim.node("gamma").lifecycle is Lifecycle.OPERATIONAL
    assert sim["beta"].peer not in sim.world.links.of(sim["alpha"])


def test_when_the_only_other_member_stops_the_reason_says_how_many_are_missing() -> None:
    sim = formed("alpha", "beta")
    sim.world.stop(sim["beta"])
    sim.world.run(10 * SECOND)
    assert mentions(reason(sim, "alpha"), "1 of 2", "1 more")
    put(sim, "alpha")
    sim.world.start(sim["beta"])
    sim.settle()
    assert reason(sim, "alpha") == "in sync with 1 of 1 other member(s)"


def next_block(sim: SimFederation, *txs: bytes) -> BlockRecord:
    """The next block, certified by all queens."""
    chain = sim.node("alpha").context.chain
    block = chain.draft(txs, chain.time_ms + 1_000).block
    core = chain.core(block_hash(block), 0)
    signed = {swarm_id_of(one.root.public): sign_core(core, one.queen()) for one in sim.swarms.values()}
    return BlockRecord(block, chain.validators().certify(core, signed))


@pytest.mark.long
def test_a_valid_block_takes_effect_even_if_an_invalid_one_follows_it() -> None:
    """The valid block removes the member, even if a liar sends an invalid block after it."""
    sim = sim_of(4)
    sim.world.run(2 * SECOND)
    gone, gamma = sim.swarms["beta"], sim.node("gamma")
    good = next_block(sim, leave_tx(gamma.context.federation, swarm_id_of(gone.root.public), 1, gone.queen()))
    bad = BlockRecord(good.block[:-1] + bytes([good.block[-1] ^ 1]), good.certificate)
    for records in ((good, bad), (bad,)):
        news = ChainBlocks(height=gamma.context.chain.height + 1, blocks=records)
        message = pack_message(MessageType.CHAIN_BLOCKS, cbor.encode_struct(news))
        sim.world.hear(sim["gamma"], sim["delta"], Channel.MESH, message)
    link = gamma.context.links.get(sim["beta"].peer)
    assert link is not None
    assert link.swarm is None
    assert sum(record.kind is TraceKind.OFFENCE for record in sim["gamma"].trace) == 2
