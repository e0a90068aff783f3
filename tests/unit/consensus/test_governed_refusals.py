"""Only the voters of the epoch may propose and vote. Others are refused with a reason."""

from __future__ import annotations

import pytest

from consensus.membership import MemberState
from tests.support.chain_builder import ChainBuilder, swarm
from tests.support.replica_group import ballot_tx, governed_builder, proposal_tx
from wire.errors import BadSignature, Stale

NAMES = ["alpha", "beta", "gamma", "delta"]


@pytest.fixture
def builder() -> ChainBuilder:
    """Four former voters, of which delta is now suspended. eve was never a member."""
    builder = governed_builder(NAMES)
    state = builder.chain.state
    membership = state.membership.put(swarm("delta"), MemberState.SUSPENDED)
    builder.chain.state = type(state)(membership.weighed(), state.standing, state.epoch + 1)
    return builder


def test_vote_from_another_epoch_is_stale_and_not_an_offence(builder: ChainBuilder) -> None:
    tx, raw = proposal_tx(builder.federation, "beta", 1, builder.now_ms)
    with pytest.raises(Stale, match="proposal is from delta, which is not a voter in this epoch"):
        builder.chain.next_step(builder.now_ms).transact(
            proposal_tx(builder.federation, "delta", 2, builder.now_ms)[0]
        )
    step = builder.chain.next_step(builder.now_ms)
    step.transact(tx)
    with pytest.raises(Stale, match="ballot is from delta, which is not a voter in this epoch"):
        step.transact(ballot_tx(builder.federation, "delta", 1, raw))


def test_unknown_signer_is_treated_as_forgery(builder: ChainBuilder) -> None:
    tx, raw = proposal_tx(builder.federation, "beta", 1, builder.now_ms)
    with pytest.raises(BadSignature, match="proposal is not signed by a queen of its swarm"):
        builder.chain.next_step(builder.now_ms).transact(proposal_tx(builder.federation, "eve", 2, builder.now_ms)[0])
    step = builder.chain.next_step(builder.now_ms)
    step.transact(tx)
    with pytest.raises(BadSignature, match="ballot is not signed by a queen of its swarm"):
        step.transact(ballot_tx(builder.federation, "eve", 1, raw))
