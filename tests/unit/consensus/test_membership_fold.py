"""Membership as a value: the result of each change, the refusals, and the inputs of its hash."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from consensus.membership import Membership, MemberState
from consensus.quorum import QuorumName, QuorumSetting
from tests.support.chain_builder import CREATOR, ChainBuilder, peer, swarm
from wire.errors import ProtocolViolation, Stale

BUILDER = ChainBuilder()
Change = Callable[[Membership], Membership]


def admit(membership: Membership, *names: str, weight: int = 1) -> Membership:
    for name in names:
        membership = membership.join(BUILDER.parsed(name, weight=weight), MemberState.ACTIVE, None, None)
    return membership


EMPTY = Membership(setting=QuorumSetting.AUTO)
THREE = admit(EMPTY, "a", "b", "c")


def weights(membership: Membership) -> dict[str, int]:
    return {member.name: member.weight for member in membership.weighed().members()}


def test_up_to_three_members_weigh_one_each() -> None:
    assert weights(admit(EMPTY, "a", "b", "c", weight=9)) == {"a": 1, "b": 1, "c": 1}


def test_from_four_members_on_certified_weights_count_within_the_cap() -> None:
    membership = admit(admit(EMPTY, "a", "b", "c", weight=2), "d", weight=9)
    assert weights(membership) == {"a": 2, "b": 2, "c": 2, "d": 2}
    assert membership.everyone[swarm("d")].certified_weight == 9


def test_learner_has_zero_weight_but_is_counted() -> None:
    membership = THREE.join(BUILDER.parsed("d"), MemberState.LEARNER, None, None)
    assert weights(membership)["d"] == 0
    assert membership.rule().members == 4
    assert membership.rule().name is QuorumName.TWO_THIRDS
    assert weights(membership.promote(swarm("d")))["d"] == 1


def test_a_member_that_left_is_remembered_and_not_counted() -> None:
    membership = THREE.leave(swarm("b"))
    assert [m.name for m in membership.members()] == sorted("ac", key=swarm)
    assert membership.everyone[swarm("b")].state is MemberState.LEFT
    assert membership.weighed().everyone[swarm("b")].weight == 0
    assert membership.member(swarm("b")) is None
    assert membership.by_name("b") is None
    assert membership.by_peer(peer("b")) is None


def test_a_new_term_on_another_node_leaves_the_old_one_without_a_swarm() -> None:
    """A stolen node key becomes useless once its swarm starts a new term on another node."""
    membership = THREE.bump(BUILDER.parsed("b", 2, peer=peer("spare")), (0, b""))
    assert membership.by_peer(peer("b")) is None
    assert membership.by_peer(peer("spare")) == membership.member(swarm("b"))


def test_chain_knows_which_peers_were_members() -> None:
    builder = ChainBuilder()
    builder.order(builder.approve("beta"))
    builder.order(builder.leave("beta"))
    chain = builder.chain
    assert chain.member_by_peer(peer("beta")) is None
    assert [chain.belonged(peer(name)) for name in (CREATOR, "beta", "eve")] == [True, True, False]
    assert [chain.member_state(swarm(name)) for name in ("beta", "eve")] == [MemberState.LEFT, None]


def test_guests_are_counted_while_they_are_members() -> None:
    host = swarm("a")
    membership = THREE
    for name in ("d", "e"):
        membership = membership.join(BUILDER.parsed(name), MemberState.LEARNER, host, name.encode() * 16)
    assert membership.unvouched_of(host) == 2
    assert membership.leave(swarm("d")).unvouched_of(host) == 1
    assert set(membership.leave(swarm("d")).consumed) == {b"d" * 16, b"e" * 16}


@pytest.mark.parametrize(
    ("change", "why"),
    [
        pytest.param(lambda m: admit(m, "a"), "a is a member already", id="joins twice"),
        pytest.param(lambda m: m.promote(swarm("a")), "a is not a learner", id="promoted twice"),
        pytest.param(lambda m: m.promote(swarm("x")), f"no member has the id {swarm('x').hex()}", id="a stranger"),
        pytest.param(lambda m: m.leave(swarm("x")), "no member has the id", id="a stranger leaves"),
        pytest.param(lambda m: m.leave(swarm("a")).leave(swarm("a")), "no member has the id", id="leaves twice"),
        pytest.param(lambda m: m.bump(BUILDER.parsed("a", 1), (0, b"")), "a is already in term 1", id="no new term"),
    ],
)
def test_invalid_change_is_refused(change: Change, why: str) -> None:
    with pytest.raises((ProtocolViolation, Stale), match=why):
        change(THREE)


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda m: admit(m, "d"), id="a member more"),
        pytest.param(lambda m: m.leave(swarm("a")), id="a member less"),
        pytest.param(lambda m: m.bump(BUILDER.parsed("a", 2), (0, b"")), id="a new term"),
        pytest.param(lambda m: m.bump(BUILDER.parsed("a", 3), (0, b"")), id="a skipped term"),
        pytest.param(lambda m: m.bump(BUILDER.parsed("a", 2), (1, b"")), id="another close"),
        pytest.param(lambda m: m.join(BUILDER.parsed("d"), MemberState.LEARNER, None, None), id="a learner"),
        pytest.param(lambda m: m.join(BUILDER.parsed("d"), MemberState.LEARNER, swarm("a"), None), id="an inviter"),
        pytest.param(lambda m: m.join(BUILDER.parsed("d"), MemberState.LEARNER, None, b"t" * 16), id="a used ticket"),
        pytest.param(lambda m: admit(Membership(setting=QuorumSetting.BYZANTINE), "a", "b", "c"), id="the rule"),
        pytest.param(lambda m: admit(EMPTY, "a", "b", "c", weight=2), id="certified weights"),
    ],
)
def test_every_change_affects_the_hash(change: Change, seen: set[bytes]) -> None:
    digest = change(THREE).weighed().state_hash
    assert digest != THREE.weighed().state_hash
    assert digest not in seen
    seen.add(digest)


@pytest.fixture(scope="module")
def seen() -> set[bytes]:
    """The hashes of earlier rows. Each change must give a different hash."""
    return set()


def test_the_order_of_admissions_does_not_matter_to_the_hash() -> None:
    assert admit(EMPTY, "c", "a", "b").weighed().state_hash == THREE.weighed().state_hash
