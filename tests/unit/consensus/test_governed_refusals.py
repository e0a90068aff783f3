"""Only the voters of the epoch may propose and vote. Others are refused with a reason."""

from __future__ import annotations

import pytest

from consensus.membership import MemberState
from tests.support.chain_builder import ChainBuilder, swarm
from tests.support.outcomes import raises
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
    with raises(Stale, "proposal is from delta", "not a voter"):
        builder.chain.next_step(builder.now_ms).transact(
            proposal_tx(builder.federation, "delta", 2, builder.now_ms)[0]
        )
    step = builder.chain.next_step(builder.now_ms)
    step.transact(tx)
    with raises(Stale, "ballot is from delta", "not a voter"):
        step.transact(ballot_tx(builder.federation, "delta", 1, raw))


def test_unknown_signer_is_treated_as_forgery(builder: ChainBuilder) -> None:
    tx, raw = proposal_tx(builder.federation, "beta", 1, builder.now_ms)
    with raises(BadSignature, "proposal is not signed", "a queen"):
        builder.chain.next_step(builder.now_ms).transact(proposal_tx(builder.federation, "eve", 2, builder.now_ms)[0])
    step = builder.chain.next_step(builder.now_ms)
    step.transact(tx)
    with raises(BadSignature, "ballot is not signed", "a queen"):
        step.transact(ballot_tx(builder.federation, "eve", 1, raw))
