"""A member repeats a transaction until its chain shows it: a repeat that comes after the block is no offence."""

from __future__ import annotations

import pytest

from consensus.blocks import leave_tx, promote_tx
from tests.support.small_swarms import SimFederation, formed
from wire.frame import pack_message
from wire.ids import swarm_id_of
from wire.types import Channel, MessageType


@pytest.fixture
def sim() -> SimFederation:
    return formed("alpha", "beta")


def submit(sim: SimFederation, transaction: bytes) -> None:
    """Deliver `transaction` from beta to the creator, alpha."""
    sim.world.hear(sim["alpha"], sim["beta"], Channel.MESH, pack_message(MessageType.TX_SUBMIT, transaction))


def promotion(sim: SimFederation, height: int = 0) -> bytes:
    """A request of beta for the weight that it already has."""
    swarm, federation = sim.swarms["beta"], sim.node("alpha").context.federation
    return promote_tx(federation, swarm_id_of(swarm.root.public), height, federation, swarm.queen())


def test_repeated_transaction_is_counted_without_penalty(sim: SimFederation) -> None:
    context = sim.node("alpha").context
    height = context.chain.height
    submit(sim, promotion(sim))
    assert context.counters["transactions_overtaken"] == 1
    assert context.counters["offence_replay"] == context.counters["offence_protocol"] == 0
    assert context.chain.height == height


def test_a_forged_transaction_is_an_offence_and_a_stale_one_is_not(sim: SimFederation) -> None:
    context = sim.node("alpha").context
    submit(sim, promotion(sim, height=1))
    alpha = sim.swarms["alpha"]
    submit(sim, leave_tx(context.federation, swarm_id_of(alpha.root.public), 1, sim.swarms["beta"].queen()))
    assert context.counters["transactions_overtaken"] == 0
    assert context.counters["transactions_refused"] == 1
    assert (context.counters["offence_protocol"], context.counters["offence_signature"]) == (0, 1)
