"""The handover from the creator to the queens: valid certificates, the start of an epoch, and the state hash."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from consensus.bft.messages import Phase
from consensus.blocks import GovernTx, block_hash, encode_tx, make_certificate, sign_core, support
from consensus.governance.proposals import Choice
from tests.support.chain_builder import CREATOR, ChainBuilder, queen, swarm
from tests.support.outcomes import raises
from tests.support.replica_group import ballot_tx, proposal_tx
from tests.support.replica_harness import ReplicaHarness
from wire.errors import Offence, ProtocolViolation, RemoteError
from wire.ids import sha256, tagged_hash


@pytest.fixture
def builder() -> ChainBuilder:
    """alpha governs; beta and gamma are active."""
    builder = ChainBuilder()
    for name in ("beta", "gamma"):
        builder.order(builder.join(name))
        builder.order(builder.promote(name))
    return builder


def govern(builder: ChainBuilder, *names: str) -> bytes:
    return encode_tx(GovernTx(tuple(support(builder.federation, swarm(name), 1, queen(name)) for name in names)))


def test_creator_certifies_the_handover_and_no_later_block(builder: ChainBuilder) -> None:
    raw = builder.block(govern(builder, "beta", "gamma"))
    assert builder.chain.append(raw, builder.proof(raw))
    after = builder.block(builder.leave("gamma"), time_ms=builder.now_ms + 5000)
    place = builder.chain.validators().position(swarm(CREATOR))
    assert place is not None
    core = builder.chain.core(block_hash(after), view=0)
    with raises(ProtocolViolation, "not form a quorum", offence=Offence.CHAIN):
        builder.chain.append(after, make_certificate(core, [place], [sign_core(core, queen(CREATOR))], 3))
    with pytest.raises(RemoteError, match="requires consensus"):
        builder.chain.propose([builder.leave("gamma")], builder.now_ms, queen(CREATOR))


def test_any_two_of_three_queens_certify_blocks_after_the_handover() -> None:
    harness = ReplicaHarness(3)
    block = harness.block()
    for alone in harness.order:
        with pytest.raises(AssertionError, match="requires a quorum"):
            harness.certificate(Phase.COMMIT, harness.core(block), [alone])
        two = [name for name in harness.order if name != alone]
        harness.chain.copy(lambda *_: True).append(block, harness.certificate(Phase.COMMIT, harness.core(block), two))


def test_a_new_term_of_the_creator_is_certified_by_the_queens_once_they_govern() -> None:
    """The creator's new queen can certify its own term only before the governance transfer."""
    harness = ReplicaHarness(3)
    block = harness.block(1, harness.builder.bump(CREATOR, 2))
    with pytest.raises(RemoteError):
        harness.chain.append(block, harness.builder.proof(block, queen(CREATOR, 2), block_hash=block_hash(block)))
    harness.grow(block)
    assert harness.chain.creator.term == 2


# epochs and the state's hash


def vote_on(harness: ReplicaHarness, action: str, **details: object) -> list[bytes]:
    tx, raw = proposal_tx(harness.federation, "alpha", 7, harness.wall_ms, action, **details)
    return [tx, *(ballot_tx(harness.federation, name, 7, raw) for name in harness.order)]


@pytest.mark.parametrize(
    ("txs", "begins"),
    [
        pytest.param(lambda c: [c.builder.join("guest")], True, id="a learner comes"),
        pytest.param(lambda c: [c.builder.leave("beta")], True, id="a member goes"),
        pytest.param(lambda c: [c.builder.bump("beta", 2)], True, id="a new term"),
        pytest.param(lambda c: vote_on(c, "expel", swarm=swarm("delta").hex(), reason=""), True, id="an expulsion"),
        pytest.param(
            lambda c: vote_on(c, "set_weight", swarm=swarm("delta").hex(), weight=2), True, id="a decided weight"
        ),
        pytest.param(lambda c: vote_on(c, "set_parameter", name="quorum", value="auto"), True, id="another quorum"),
        pytest.param(lambda c: [c.proposal_tx()], False, id="a proposal"),
        pytest.param(lambda c: c.ballots(), False, id="a decision about something else"),
        pytest.param(
            lambda c: vote_on(c, "set_parameter", name="admission", value="open"), False, id="another parameter"
        ),
    ],
)
def test_membership_change_starts_a_new_epoch(
    harness: ReplicaHarness, txs: Callable[[ReplicaHarness], list[bytes]], begins: bool
) -> None:
    before = harness.chain.epoch
    block = harness.block(1, *txs(harness))
    harness.grow(block)
    assert harness.chain.epoch == harness.chain.validators().epoch == before + begins


def test_state_hash_covers_members_and_after_the_handover_also_decisions(
    builder: ChainBuilder,
) -> None:
    state = builder.chain.state
    assert state.hash == state.membership.state_hash
    builder.order(govern(builder, "beta", "gamma"))
    state = builder.chain.state
    assert state.hash == tagged_hash("zenmesh/state", state.membership.state_hash, state.standing.hash)


@pytest.mark.parametrize("apart", [False, True], ids=["in one block", "in two"])
@pytest.mark.parametrize("turned", [False, True], ids=["by id", "against it"])
def test_proposals_are_tallied_by_height_and_within_a_block_by_id(apart: bool, turned: bool) -> None:
    """If one block decides two conflicting proposals, the later one wins. Hashed state alone sets their order."""
    harness = ReplicaHarness()
    words = ("low", "high")
    opened = [
        proposal_tx(harness.federation, "alpha", number, harness.wall_ms, kind="task", target="t", priority=priority)
        for number, priority in enumerate(words)
    ]
    ids = [sha256(b"proposal %d" % number)[:16] for number in (0, 1)]
    order = sorted((0, 1), key=lambda number: ids[number])
    order = order[::-1] if turned else order
    txs = [opened[number][0] for number in order]
    for block in [[tx] for tx in txs] if apart else [txs]:
        harness.append(*block)
    ballots = [
        ballot_tx(harness.federation, name, number, opened[number][1], Choice.APPROVE)
        for number in (1, 0)
        for name in harness.order
    ]
    harness.append(*ballots)
    last = order[-1] if apart or not turned else order[0]
    assert harness.chain.standing.priorities == {("task", "t"): words[last]}


def test_a_member_that_leaves_in_the_block_that_tallies_still_counts(harness: ReplicaHarness) -> None:
    """Voters and weights are those of the epoch that the block belongs to."""
    tx, raw = proposal_tx(
        harness.federation, "alpha", 7, harness.wall_ms, "set_parameter", name="admission", value="vote"
    )
    ballots = [ballot_tx(harness.federation, name, 7, raw) for name in ("beta", "gamma", "delta")]
    harness.append(tx, *ballots, harness.builder.leave("beta"))
    [outcome] = harness.chain.standing.outcomes.values()
    assert (outcome.tally.approve, outcome.tally.total) == (3, 4)
    assert harness.chain.params.admission == "vote"
