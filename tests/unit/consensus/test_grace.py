"""The handover extends expired and expiring certificates by a month, for all rules and readers."""

from __future__ import annotations

import pytest

from consensus.blocks import ExpireTx, GovernTx, RenewTx, encode_tx, support
from consensus.certificates import YEAR_MS
from consensus.handover import GRACE_MS
from consensus.membership import MemberState
from consensus.snapshot import decode, encode
from tests.support.chain_builder import CREATED_MS, CREATOR, DAY_MS, ChainBuilder, queen, swarm
from tests.support.outcomes import raises
from tests.support.replica_harness import ReplicaHarness
from tests.support.takeovers import certificate, of_before, supported
from wire.errors import Stale

HANDOVER_MS = CREATED_MS + 400 * DAY_MS  # the creator's own certificate ended more than a month ago
GRACE_ENDS_MS = HANDOVER_MS + GRACE_MS
READY = ("beta", "gamma", "delta")


def handed_over(**ends_ms: int) -> ChainBuilder:
    """Return a chain that the creator governed for over a year, until all members but eve supported the handover.
    `ends_ms` sets the expiry of their certificates.
    """
    builder = ChainBuilder()
    for name in (*READY, "eve"):
        builder.order(builder.approve(name, not_after_ms=ends_ms.get(name, CREATED_MS + YEAR_MS)))
        builder.order(builder.promote(name))
    builder.now_ms = HANDOVER_MS - 1_000
    builder.order(encode_tx(GovernTx(tuple(support(builder.federation, swarm(one), 1, queen(one)) for one in READY))))
    assert builder.chain.time_ms == HANDOVER_MS
    return builder


def end_of(builder: ChainBuilder, name: str) -> int:
    return builder.chain.state.membership.everyone[swarm(name)].not_after_ms


def expire(name: str, end_ms: int) -> bytes:
    return encode_tx(ExpireTx(swarm(name), end_ms))


@pytest.mark.parametrize(
    ("ended_ms", "ends_ms"),
    [
        pytest.param(CREATED_MS + YEAR_MS, GRACE_ENDS_MS, id="past"),
        pytest.param(HANDOVER_MS, GRACE_ENDS_MS, id="at that moment"),
        pytest.param(GRACE_ENDS_MS - 1, GRACE_ENDS_MS, id="within the month"),
        pytest.param(GRACE_ENDS_MS, GRACE_ENDS_MS, id="with it"),
        pytest.param(GRACE_ENDS_MS + 1, GRACE_ENDS_MS + 1, id="later"),
    ],
)
def test_no_certificate_expires_within_a_month_of_the_handover(ended_ms: int, ends_ms: int) -> None:
    assert end_of(handed_over(beta=ended_ms), "beta") == ends_ms


def test_expired_member_keeps_its_vote_for_exactly_the_grace_period() -> None:
    builder = handed_over()
    harness = ReplicaHarness(builder=builder)
    for name in ("alpha", *READY):
        with pytest.raises(Stale, match="cannot expire the certificate"):
            harness.chain.check_transaction(expire(name, CREATED_MS + YEAR_MS), HANDOVER_MS + 1)
        with pytest.raises(Stale, match="has not expired"):
            harness.chain.check_transaction(expire(name, GRACE_ENDS_MS), GRACE_ENDS_MS - 1)
        harness.chain.check_transaction(expire(name, GRACE_ENDS_MS), GRACE_ENDS_MS)


def test_expired_member_that_was_not_ready_still_gets_its_vote() -> None:
    builder = handed_over()
    eve = builder.chain.state.membership.everyone[swarm("eve")]
    assert (eve.state, eve.not_after_ms) == (MemberState.LEARNER, GRACE_ENDS_MS)
    builder.chain.check_transaction(builder.promote("eve"), GRACE_ENDS_MS - 1)
    with raises(Stale, "eve has expired", "`zenmesh renew`"):
        builder.chain.check_transaction(builder.promote("eve"), GRACE_ENDS_MS)


def test_renewal_replaces_the_grace_period() -> None:
    harness = ReplicaHarness(builder=handed_over())
    renewed = harness.builder.certificate("beta", not_after_ms=HANDOVER_MS + YEAR_MS)
    harness.append(encode_tx(RenewTx(renewed)))
    with pytest.raises(Stale, match="cannot expire the certificate"):
        harness.chain.check_transaction(expire("beta", GRACE_ENDS_MS), GRACE_ENDS_MS)
    with pytest.raises(Stale, match="has not expired"):
        harness.chain.check_transaction(expire("beta", HANDOVER_MS + YEAR_MS), GRACE_ENDS_MS)


def test_state_sync_yields_the_same_expiry_times_as_replaying_blocks() -> None:
    chain = handed_over(beta=HANDOVER_MS + 1).chain
    state = chain.state
    told, _ = decode(encode(state, whole=True), chain.genesis, state.epoch)
    assert told.hash == state.hash
    assert {m.not_after_ms for m in told.membership.members()} == {GRACE_ENDS_MS}


def test_grace_period_does_not_affect_departed_members() -> None:
    builder = ChainBuilder()
    builder.order(builder.approve("beta"))
    builder.order(builder.leave("beta"))
    builder.now_ms = HANDOVER_MS
    builder.order(encode_tx(GovernTx(())))
    assert (end_of(builder, "beta"), end_of(builder, "alpha")) == (CREATED_MS + YEAR_MS, builder.now_ms + GRACE_MS)


def test_a_federation_governed_from_its_start_extends_no_certificate() -> None:
    """The creator's certificate lasts a year. A later member must show a valid one, and gets no extension."""
    builder = ChainBuilder()
    before = builder.chain.state.membership
    builder.order(encode_tx(GovernTx(())))
    assert builder.chain.state.membership.state_hash == before.state_hash
    soon = builder.now_ms + 5_000
    with pytest.raises(Stale, match="has expired"):
        builder.check(builder.join("beta", not_after_ms=builder.now_ms))
    builder.chain.check_transaction(builder.join("beta", not_after_ms=soon), builder.now_ms)
    harness = ReplicaHarness(1, at=0, builder=builder)
    harness.append(builder.join("beta", not_after_ms=soon + DAY_MS))
    assert harness.chain.member(swarm("beta")).not_after_ms == soon + DAY_MS  # type: ignore[union-attr]


def test_takeover_starts_the_grace_period_at_the_creators_last_block() -> None:
    builder = of_before(*READY)
    builder.now_ms = HANDOVER_MS - 1_000
    builder.order(builder.approve("eve", not_after_ms=HANDOVER_MS + YEAR_MS))
    block = supported(builder, *READY)
    builder.chain.append(block, certificate(builder, block, *READY, CREATOR))
    ends = {member.name: member.not_after_ms for member in builder.chain.members()}
    assert ends == {**dict.fromkeys((CREATOR, *READY), GRACE_ENDS_MS + 1), "eve": HANDOVER_MS + YEAR_MS}
