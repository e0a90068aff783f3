"""A block's time expires certificates, the root key renews them, and a new term revokes a stolen key."""

from __future__ import annotations

from typing import Any

import pytest

from consensus.blocks import ExpireTx, RenewTx, SuspendTx, encode_tx
from consensus.certificates import YEAR_MS
from consensus.membership import MemberState
from consensus.quorum import QuorumName
from tests.support.chain_builder import CREATED_MS, ChainBuilder, queen, swarm
from tests.support.outcomes import raises
from tests.support.replica_group import ballot_tx, proposal_tx
from tests.support.replica_harness import ReplicaHarness
from wire.errors import ProtocolViolation, RemoteError, Stale

END_MS = CREATED_MS + YEAR_MS


class Queens:
    """Governing queens, at the moment when all their certificates expire."""

    def __init__(self, size: int = 4) -> None:
        self.harness = ReplicaHarness(size, at=0)
        self.harness.wall_ms = END_MS
        self.names, self.chain = self.harness.order, self.harness.chain

    def grow(self, *txs: bytes) -> None:
        self.harness.append(*txs)
        self.harness.wall_ms += 1_000

    def expire(self, name: str, not_after_ms: int = END_MS) -> bytes:
        return encode_tx(ExpireTx(swarm(name), not_after_ms))

    def renew(self, name: str, **says: Any) -> bytes:
        says = {"not_after_ms": END_MS + YEAR_MS, **says}
        return encode_tx(RenewTx(self.harness.builder.certificate(name, **says)))


@pytest.fixture
def fed() -> Queens:
    return Queens()


def test_expired_member_loses_its_vote_without_lowering_the_quorum() -> None:
    fed = Queens(7)
    before = fed.chain.validators()
    fed.grow(fed.expire(fed.names[-1]))
    after = fed.chain.validators()
    assert fed.harness.member(fed.names[-1]).state is MemberState.EXPIRED
    assert after.validator(swarm(fed.names[-1])) is None
    assert (after.epoch, len(after)) == (before.epoch + 1, 6)
    assert (after.total, after.rule.needed(after.total)) == (before.total, before.rule.needed(before.total)) == (7, 5)
    proposal, raw = proposal_tx(fed.harness.federation, fed.names[0], 1, fed.harness.wall_ms)
    fed.grow(proposal)
    with raises(Stale, "gamma", "not a voter"):
        fed.harness.check(ballot_tx(fed.harness.federation, fed.names[-1], 1, raw))


@pytest.mark.parametrize("size", [4, 5, 7, 10])
def test_members_expire_only_while_the_others_still_have_a_quorum(size: int) -> None:
    fed = Queens(size)
    can = size - fed.chain.validators().rule.needed(size)
    for name in fed.names[:can]:
        fed.grow(fed.expire(name))
    with pytest.raises(Stale, match="would have no quorum"):
        fed.harness.check(fed.expire(fed.names[can]))
    fed.grow(fed.renew(fed.names[0]))
    fed.grow(fed.expire(fed.names[can]))
    assert fed.chain.validators().rule.name is QuorumName.TWO_THIRDS


@pytest.mark.parametrize(("size", "why"), [(1, "no voter would be left"), (2, "would have no quorum")])
def test_members_of_a_federation_of_one_or_two_do_not_expire(size: int, why: str) -> None:
    fed = Queens(size)
    with pytest.raises(RemoteError, match=why):
        fed.harness.check(fed.expire(fed.names[0]))
    fed.grow(fed.renew(fed.names[0]))
    assert fed.harness.member(fed.names[0]).not_after_ms == END_MS + YEAR_MS


def test_an_expired_member_of_three_still_counts_in_the_total_weight() -> None:
    fed = Queens(3)
    fed.grow(fed.expire(fed.names[2]))
    voters = fed.chain.validators()
    assert (len(voters), voters.total, voters.rule.needed(voters.total)) == (2, 3, 2)


def test_a_renewal_by_the_root_key_restores_an_expired_member(fed: Queens) -> None:
    gone = fed.names[-1]
    fed.grow(fed.expire(gone))
    with pytest.raises(RemoteError, match="has expired"):
        fed.harness.check(fed.renew(gone, not_after_ms=END_MS + 1))
    fed.grow(fed.renew(gone))
    assert (fed.harness.member(gone).state, fed.harness.member(gone).weight) == (MemberState.ACTIVE, 1)
    assert fed.chain.validators().validator(swarm(gone)) is not None
    with pytest.raises(Stale, match="cannot expire the certificate"):
        fed.harness.check(fed.expire(gone))
    with pytest.raises(Stale, match="has not expired"):
        fed.harness.check(fed.expire(gone, END_MS + YEAR_MS))


def test_a_new_term_restores_an_expired_member(fed: Queens) -> None:
    gone = fed.names[-1]
    fed.grow(fed.expire(gone))
    with pytest.raises(Stale, match="new term has expired"):
        fed.harness.check(fed.harness.builder.bump(gone, 2))
    fed.grow(fed.harness.builder.bump(gone, 2, not_after_ms=END_MS + YEAR_MS))
    assert (fed.harness.member(gone).state, fed.harness.member(gone).term) == (MemberState.ACTIVE, 2)


def test_a_renewal_in_time_keeps_the_vote(fed: Queens) -> None:
    fed.grow(fed.renew(fed.names[0]))
    with pytest.raises(Stale, match="cannot expire the certificate"):
        fed.harness.check(fed.expire(fed.names[0]))


def test_certificate_is_valid_through_its_last_millisecond(fed: Queens) -> None:
    fed.harness.wall_ms = END_MS - 1
    with pytest.raises(Stale, match="has not expired"):
        fed.harness.check(fed.expire(fed.names[0]))
    fed.harness.wall_ms = END_MS
    fed.harness.check(fed.expire(fed.names[0]))


def test_only_a_voting_member_of_a_governed_chain_can_expire(fed: Queens) -> None:
    fed.grow(fed.expire(fed.names[0]))
    for name in (fed.names[0], "nobody"):
        with pytest.raises(Stale, match="cannot expire the certificate"):
            fed.harness.check(fed.expire(name))
    with pytest.raises(ProtocolViolation, match="creator still governs"):
        ChainBuilder().check(fed.expire("alpha"))


def test_member_cannot_return_with_an_expired_certificate(fed: Queens) -> None:
    gone = fed.names[-1]
    state = fed.chain.state
    suspended = state.membership.put(swarm(gone), MemberState.SUSPENDED).weighed()
    fed.chain.state = type(state)(suspended, state.standing, state.epoch)
    with raises(Stale, "has expired", "`zenmesh renew`"):
        fed.harness.check(fed.harness.writer().promote(gone))
    fed.grow(fed.renew(gone))
    assert fed.harness.member(gone).state is MemberState.SUSPENDED
    fed.harness.check(fed.harness.writer().promote(gone))


def test_expired_member_cannot_be_failed_over_suspended_or_promoted(fed: Queens) -> None:
    gone = fed.names[-1]
    fed.grow(fed.expire(gone))
    with pytest.raises(RemoteError):
        fed.harness.check(encode_tx(SuspendTx((b"\x80",))))
    membership = fed.chain.state.membership
    with pytest.raises(Stale, match="is not a learner"):
        membership.promote(swarm(gone))
    assert membership.leave(swarm(gone)).everyone[swarm(gone)].state is MemberState.LEFT


def test_a_leave_is_refused_if_the_remaining_members_would_have_no_quorum(fed: Queens) -> None:
    fed.grow(fed.expire(fed.names[0]))
    with pytest.raises(Stale, match="would have no quorum"):
        fed.harness.check(fed.harness.builder.leave(fed.names[1]))


# a stolen key


def test_new_term_revokes_a_stolen_key(fed: Queens) -> None:
    """A TERM_BUMP (KEY_UPDATE) revokes a stolen queen key. The root key certifies it, and it is ordered without the
    thief, whatever he signs later.
    """
    fed.harness.wall_ms = CREATED_MS + 1_000_000
    robbed, builder = fed.names[-1], fed.harness.writer()
    invitation = builder.join("eve", robbed)
    proposal, raw = proposal_tx(fed.harness.federation, fed.names[0], 1, fed.harness.wall_ms)
    fed.grow(proposal)
    fed.grow(builder.bump(robbed, 2))
    assert fed.harness.member(robbed).state is MemberState.ACTIVE
    assert fed.chain.validators().by_key(queen(robbed).public) is None, "no certificate counts his signature"
    by_the_thief = {
        "not a voter in this epoch": ballot_tx(fed.harness.federation, robbed, 1, raw),
        "leave request is signed by the queen of an earlier term": builder.leave(robbed),
        "promotion is signed by the queen of an earlier term": builder.promote(robbed),
        "different term of its inviter": invitation,
    }
    for why, tx in by_the_thief.items():
        with pytest.raises(RemoteError, match=why):
            fed.harness.check(tx)
