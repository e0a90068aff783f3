"""Epochs: the voters and total weight for each member state. Consecutive epochs share a voter."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from itertools import combinations_with_replacement

import pytest

from consensus.certificates import MemberCert
from consensus.membership import Membership, MemberState
from consensus.quorum import QuorumName, QuorumSetting
from consensus.validators import ValidatorSet
from tests.support.chain_builder import ChainBuilder, swarm
from tests.support.outcomes import raises
from wire.errors import ProtocolViolation, Stale
from wire.ids import SwarmId

NAMES = ("a", "b", "c", "d", "e", "f")
ACTIVE, LEARNER, SUSPENDED = MemberState.ACTIVE, MemberState.LEARNER, MemberState.SUSPENDED
SILENT = [MemberState.LEARNER, MemberState.QUARANTINED, MemberState.LEFT, MemberState.EXPELLED]


@cache
def certificate(name: str, weight: int) -> MemberCert:
    return ChainBuilder().parsed(name, weight=weight)


def federation(*weights: int) -> Membership:
    """Members of these certified weights, all ACTIVE."""
    membership = Membership(setting=QuorumSetting.AUTO)
    for name, weight in zip(NAMES, weights, strict=False):
        membership = membership.join(certificate(name, weight), ACTIVE, None, None)
    return membership.weighed()


def became(membership: Membership, state: MemberState, *names: str) -> Membership:
    for name in names:
        membership = membership.put(swarm(name), state)
    return membership.weighed()


@pytest.mark.parametrize("members", [3, 4, 5])
@pytest.mark.parametrize("state", SILENT)
def test_a_member_that_is_not_active_neither_votes_nor_counts(members: int, state: MemberState) -> None:
    voters = became(federation(*[1] * members), state, "b").validators(7)
    assert (voters.epoch, len(voters), voters.total) == (7, members - 1, members - 1)
    assert voters.position(swarm("b")) is None


@pytest.mark.parametrize(("members", "silent"), [(2, 1), (3, 1), (4, 1), (5, 0), (6, 0)])
def test_a_member_that_is_suspended_counts_in_a_federation_of_up_to_four(members: int, silent: int) -> None:
    """Suspending a member of a small federation must not lower the quorum, since each member has a large share."""
    voters = became(federation(*[1] * members), SUSPENDED, "b").validators(1)
    assert (len(voters), voters.silent, voters.total) == (members - 1, silent, members - 1 + silent)


@pytest.mark.parametrize(("members", "left"), [(2, 1), (3, 2), (4, 3)])
def test_a_suspension_does_not_lower_the_quorum_of_a_small_federation(members: int, left: int) -> None:
    before = federation(*[1] * members)
    after = became(before, SUSPENDED, NAMES[0]).validators(1)
    names = [swarm(name) for name in NAMES[1:members]]
    for count in range(len(names) + 1):
        assert after.is_quorum(names[:count]) == before.validators(0).is_quorum(names[:count])
    assert len(names) == left


def test_validators_are_sorted_by_id_and_use_their_current_keys() -> None:
    membership = federation(1, 1, 1, 1).bump(ChainBuilder().parsed("b", 2), (0, bytes(32))).weighed()
    voters = membership.validators(1)
    assert [v.swarm for v in voters.validators] == sorted(swarm(name) for name in NAMES[:4])
    changed = voters.validator(swarm("b"))
    assert changed is not None
    assert (changed.term, changed.key) == (2, ChainBuilder().parsed("b", 2).queen_key)


# the rule never relaxes


def test_only_a_decision_relaxes_the_quorum_rule_after_members_leave() -> None:
    membership = federation(1, 1, 1, 1)
    for state in (MemberState.LEFT, MemberState.EXPELLED):
        fewer = became(membership, state, "a", "b")
        assert (len(fewer.members()), fewer.rule().members, fewer.rule().name) == (2, 4, QuorumName.TWO_THIRDS)
    reset = fewer.reset_quorum(QuorumSetting.AUTO).weighed()
    assert (reset.rule().members, reset.rule().name) == (2, QuorumName.MAJORITY)
    assert reset.reset_quorum(QuorumSetting.BYZANTINE).rule().name is QuorumName.TWO_THIRDS


def test_the_peak_member_count_is_part_of_the_state_hash() -> None:
    fewer = became(federation(1, 1, 1, 1), MemberState.LEFT, "a")
    assert fewer.state_hash != fewer.reset_quorum(QuorumSetting.AUTO).weighed().state_hash


# coming back


@pytest.mark.parametrize("state", [LEARNER, SUSPENDED])
def test_proof_of_life_restores_the_weight(state: MemberState) -> None:
    membership = became(federation(1, 1, 1, 1), state, "b")
    assert membership.promote(swarm("b")).weighed() == federation(1, 1, 1, 1)


def test_a_quarantined_member_returns_only_by_readmission() -> None:
    membership = became(federation(1, 1, 1, 1), MemberState.QUARANTINED, "b")
    with raises(Stale, "b is not", "learner"):
        membership.promote(swarm("b"))
    assert membership.readmit(swarm("b")).everyone[swarm("b")].state is LEARNER


@pytest.mark.parametrize("state", [SUSPENDED, MemberState.QUARANTINED])
def test_a_member_that_still_belongs_keeps_its_name_and_node_and_may_be_readmitted(state: MemberState) -> None:
    membership = became(federation(1, 1, 1, 1), state, "b")
    again = membership.readmit(swarm("b"))
    assert again.by_name("b") == again.member(swarm("b")) is not None
    with pytest.raises(ProtocolViolation, match="'b' is taken"):
        membership.join(ChainBuilder().parsed("e", name="b"), LEARNER, None, None)


# from one epoch to the next


def quorums(voters: ValidatorSet) -> Iterator[frozenset[SwarmId]]:
    everyone = [validator.swarm for validator in voters.validators]
    for who in range(1 << len(everyone)):
        some = frozenset(s for at, s in enumerate(everyone) if who >> at & 1)
        if voters.is_quorum(some):
            yield some


def one_change(membership: Membership, weights: tuple[int, ...]) -> Iterator[Membership]:
    """Yield every change that one block can make to one voter."""
    for at, name in enumerate(NAMES[: len(weights)]):
        for state in (SUSPENDED, *SILENT) if len(weights) > 1 else ():
            yield became(membership, state, name)
        for weight in (1, 2, 3, 9):
            if weight != weights[at]:
                yield membership.reweigh(swarm(name), weight).weighed()
    for weight in (1, 2, 9):
        yield membership.join(certificate(NAMES[len(weights)], weight), ACTIVE, None, None).weighed()


@pytest.mark.parametrize("members", range(1, 5))
def test_quorums_of_consecutive_epochs_intersect(members: int) -> None:
    """One voter changes. A changed weight may also change the others' effective weights."""
    for weights in combinations_with_replacement((1, 2, 3), members):
        before = federation(*weights)
        old = list(quorums(before.validators(0)))
        for after in one_change(before, weights):
            for quorum in quorums(after.validators(1)):
                assert all(quorum & other for other in old), (weights, after.validators(1), quorum)
