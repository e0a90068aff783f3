"""If the creator is lost before the handover, the root keys of more than two thirds of the members replace it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from consensus.blocks import block_hash, sign_core
from consensus.chain import Chain, draft_takeover
from consensus.membership import MemberState
from consensus.quorum import QuorumRule, QuorumSetting
from consensus.takeover import is_signed, roots
from tests.support.chain_builder import CREATOR, ChainBuilder, queen, root, swarm
from tests.support.long_chains import SPACING
from tests.support.outcomes import raises
from tests.support.replica_harness import ReplicaHarness
from tests.support.takeovers import OTHERS, certificate, of_before, signatures, supported, supports, unweighed
from wire import keys
from wire.errors import Equivocation, Offence, ProtocolViolation
from wire.types import ContentType


@pytest.fixture
def builder() -> ChainBuilder:
    return of_before(*OTHERS)


def states(chain: Chain) -> dict[str, MemberState]:
    return {member.name: member.state for member in chain.members()}


def test_three_of_four_root_keys_take_the_creators_place(builder: ChainBuilder) -> None:
    epoch, federation = builder.chain.epoch, builder.chain.federation_id
    block = supported(builder, *OTHERS)
    assert builder.chain.append(block, certificate(builder, block, *OTHERS))
    assert builder.chain.governed
    assert (builder.chain.epoch, builder.chain.federation_id) == (epoch + 1, federation)
    assert states(builder.chain) == {CREATOR: MemberState.LEARNER, **dict.fromkeys(OTHERS, MemberState.ACTIVE)}
    harness = ReplicaHarness(builder=builder)
    assert set(harness.order) == set(OTHERS)
    harness.append(harness.builder.promote(CREATOR))
    assert states(harness.chain)[CREATOR] is MemberState.ACTIVE, "it comes back by proof of life, as others do"


def test_a_takeover_signature_is_valid_only_for_its_block_key_and_content_type(builder: ChainBuilder) -> None:
    core = builder.chain.core(block_hash(supported(builder, "beta")), view=0)
    signature = sign_core(core, root("beta"), ContentType.TAKEOVER)
    other = replace(core, height=core.height + 1)
    as_vote = sign_core(core, root("beta"), ContentType.COMMIT)
    beta, gamma = root("beta").public, root("gamma").public
    tried = [(core, beta, signature), (other, beta, signature), (core, gamma, signature), (core, beta, as_vote)]
    assert [is_signed(*one, keys.verify) for one in tried] == [True, False, False, False]


def test_signer_that_is_not_ready_becomes_a_learner(builder: ChainBuilder) -> None:
    block = supported(builder, "beta", "delta")
    builder.chain.append(block, certificate(builder, block, *OTHERS))
    learning = {name for name, state in states(builder.chain).items() if state is MemberState.LEARNER}
    assert learning == {CREATOR, "gamma"}


def test_root_key_of_a_learner_counts(builder: ChainBuilder) -> None:
    builder.order(builder.approve("eve"))
    block = supported(builder, "beta")
    signed = signatures(builder, block, ["beta", "gamma", "eve"])
    with raises(ProtocolViolation, "not form a quorum", offence=Offence.CHAIN):  # 3 of 5
        builder.chain.append(block, unweighed(builder, block, signed))
    builder.chain.append(block, certificate(builder, block, "beta", "gamma", "delta", "eve"))
    assert builder.chain.governed


@pytest.mark.parametrize(
    ("members", "needed"), [(1, 1), (2, 2), (3, 3), (4, 3), (5, 4), (6, 5), (7, 5), (9, 7), (10, 7)]
)
def test_more_than_two_thirds_of_the_members_sign_at_any_size(members: int, needed: int) -> None:
    builder = ChainBuilder()
    names = [CREATOR, *(f"m{number}" for number in range(members - 1))]
    for name in names[1:]:
        builder.order(builder.approve(name))
    block = supported(builder, CREATOR)
    signing = names[::-1]  # the creator last
    enough = unweighed(builder, block, signatures(builder, block, signing[:needed]))
    if needed > 1:
        short = unweighed(builder, block, signatures(builder, block, signing[: needed - 1]))
        with raises(ProtocolViolation, "not form a quorum", offence=Offence.CHAIN):
            builder.chain.append(block, short)
    builder.chain.append(block, enough)


def test_two_takeovers_share_more_than_a_third_of_the_members() -> None:
    for members in range(1, 1025):
        needed = QuorumRule(QuorumSetting.BYZANTINE, members).needed(members)
        assert 3 * (2 * needed - members) > members


def test_a_takeover_counts_members_and_not_weight() -> None:
    """A takeover counts members, not weight. Six of nine are too few, even with over two thirds of the weight."""
    builder = ChainBuilder()
    names = [f"m{number}" for number in range(8)]
    for name in names:
        builder.order(builder.approve(name, weight=1000))
        builder.order(builder.promote(name))
    block = supported(builder, names[0])
    with raises(ProtocolViolation, "not form a quorum", offence=Offence.CHAIN):
        builder.chain.append(block, unweighed(builder, block, signatures(builder, block, names[:6])))


def test_the_block_is_the_same_for_any_drafter_and_signers(builder: ChainBuilder) -> None:
    block = supported(builder, "beta", "gamma")
    assert draft_takeover(builder.chain.copy(), supports(builder, "gamma", "beta")) == block
    other = builder.chain.copy()
    builder.chain.append(block, certificate(builder, block, "beta", "gamma", "delta"))
    again = signatures_of(other, block, "alpha", "beta", "gamma")
    assert not builder.chain.append(block, again), "the same block, by others"
    assert other.append(block, again)
    assert other.head_hash == builder.chain.head_hash


def signatures_of(chain: Chain, block: bytes, *names: str) -> bytes:
    core = chain.core(block_hash(block), view=0)
    return roots(chain).certify(
        core, {swarm(name): sign_core(core, root(name), ContentType.TAKEOVER) for name in names}
    )


def test_two_takeovers_of_one_height_are_a_fork(builder: ChainBuilder) -> None:
    one, two = supported(builder, "beta", "gamma"), supported(builder, "beta", "delta")
    proofs = [signatures_of(builder.chain, block, *OTHERS) for block in (one, two)]
    builder.chain.append(one, proofs[0])
    with pytest.raises(Equivocation, match="blocks are certified"):
        builder.chain.append(two, proofs[1])


def test_creator_that_ordered_no_blocks_follows_the_takeover(builder: ChainBuilder) -> None:
    returned = builder.chain.copy()
    block = supported(builder, *OTHERS)
    proof = certificate(builder, block, *OTHERS)
    assert returned.append(block, proof)
    assert returned.governed
    with pytest.raises(ProtocolViolation, match="requires consensus"):
        returned.propose([builder.leave("gamma")], builder.now_ms, queen(CREATOR))


def test_creator_that_ordered_a_block_raises_an_alarm_on_both_sides(builder: ChainBuilder) -> None:
    others = builder.chain.copy()
    block = supported(builder, *OTHERS)
    proof = certificate(builder, block, *OTHERS)
    its_own = builder.order(builder.approve("eve"))
    others.append(block, proof)
    for chain, second in ((others, its_own), (builder.chain, (block, proof))):
        before = chain.head_hash
        with raises(Equivocation, "two different blocks", f"height {chain.height}"):
            chain.append(*second)
        assert chain.head_hash == before


def test_a_lagging_node_syncs_past_a_takeover() -> None:
    """The takeover ends its epoch, and is certified by that epoch's root keys, which the lagging node knows."""
    builder = ChainBuilder()
    builder.chain.checkpoints.spacing = SPACING
    for name in OTHERS:
        builder.order(builder.approve(name))
        builder.order(builder.promote(name))
    laggard = builder.chain.copy()
    block = supported(builder, *OTHERS)
    builder.chain.append(block, certificate(builder, block, *OTHERS))
    harness = ReplicaHarness(builder=builder)
    harness.chain.checkpoints.spacing = SPACING
    for number in range(3 * SPACING):
        harness.append(*harness.ballots(number))
    for newcomer in (laggard, Chain(builder.chain.genesis)):
        course = harness.chain.course(newcomer.height, None, 1 << 30)
        assert course
        for record in course:
            newcomer.append(*record)
        assert newcomer.governed
        assert newcomer.epoch == harness.chain.epoch
