"""Rules for the blocks of a governed chain: order of transactions, changes of voters, drafts and forks."""

from __future__ import annotations

from itertools import permutations

import pytest

from consensus import chain
from consensus.bft.messages import Phase
from consensus.blocks import MAX_BLOCK, MAX_TX, Block, GovernTx, LeaveTx, encode_tx, support
from consensus.governance.proposals import Choice
from consensus.governance.state import (
    Outcome,
)
from consensus.governance.tally import Status
from consensus.membership import MemberState
from tests.support.chain_builder import ChainBuilder, queen, swarm
from tests.support.outcomes import raises
from tests.support.replica_group import ballot_tx, proposal_tx
from tests.support.replica_harness import ReplicaHarness, contradiction
from wire import cbor
from wire.errors import BadSignature, Equivocation, ProtocolViolation, Stale


def outcome_of(harness: ReplicaHarness) -> Outcome:
    """Return the only decision."""
    (outcome,) = harness.chain.standing.outcomes.values()
    return outcome


# order within a block


def test_a_ballot_in_the_block_of_the_deadline_is_too_late(harness: ReplicaHarness) -> None:
    tx, *ballots = harness.ballots()
    harness.append(tx)
    deadline = harness.wall_ms + 60_000
    late = harness.block(1, *ballots, time_ms=deadline)
    with pytest.raises(Stale, match="not open"):
        harness.chain.check_block(late)
    harness.grow(harness.block(1, *ballots[:3], time_ms=deadline - 1))
    outcome = outcome_of(harness)
    assert outcome.status is Status.APPROVED


def test_an_undecided_proposal_expires_with_the_first_block_at_or_after_its_deadline(harness: ReplicaHarness) -> None:
    tx, *ballots = harness.ballots()
    harness.append(tx, ballots[0])
    state = harness.chain.state
    deadline = harness.wall_ms + 60_000
    assert state.next_expiry_ms() == deadline
    assert (state.overdue(deadline - 1), state.overdue(deadline)) == (False, True)
    harness.grow(harness.block(1, harness.builder.leave("beta"), time_ms=deadline))
    outcome = outcome_of(harness)
    assert (outcome.status, outcome.tally.approve, outcome.time_ms) == (Status.EXPIRED, 1, deadline)


def test_a_block_without_transactions_closes_a_proposal(harness: ReplicaHarness) -> None:
    harness.grow(harness.block(1))
    deadline = harness.wall_ms + 60_000
    with pytest.raises(ProtocolViolation, match="block is empty"):
        harness.chain.check_block(harness.block(txs=(), time_ms=deadline - 1))
    harness.grow(harness.block(txs=(), time_ms=deadline))
    assert outcome_of(harness).status is Status.EXPIRED


def test_a_rejected_proposal_is_closed_and_changes_nothing(harness: ReplicaHarness) -> None:
    tx, raw = proposal_tx(harness.federation, harness.order[0], 1, harness.wall_ms)
    noes = [ballot_tx(harness.federation, name, 1, raw, Choice.REJECT) for name in harness.order[:2]]
    harness.append(tx, *noes)
    outcome = outcome_of(harness)
    assert (outcome.status, outcome.tally.reject) == (Status.REJECTED, 2)
    assert harness.chain.standing.priorities == {}


def test_ballots_of_departed_members_do_not_count(harness: ReplicaHarness) -> None:
    tx, *ballots = harness.ballots()
    voter = harness.order[0]
    harness.append(tx, *ballots[:2])
    harness.append(harness.builder.leave(voter))
    assert not harness.chain.standing.outcomes, "one of the three who are left"
    harness.append(ballots[2])
    outcome = outcome_of(harness)
    assert (outcome.tally.approve, outcome.tally.total) == (2, 3)


# how many voters a block changes


@pytest.mark.parametrize(("size", "most"), [(4, 1), (10, 1), (12, 2)])
def test_a_block_changes_one_voter_or_a_sixth_of_the_weight(size: int, most: int) -> None:
    harness = ReplicaHarness(size)
    leaves = [harness.builder.leave(name) for name in harness.order[: most + 1]]
    harness.chain.check_block(harness.block(1, *leaves[:most]))
    with pytest.raises(ProtocolViolation, match="changes too many voters"):
        harness.chain.check_block(harness.block(1, *leaves))


def test_a_new_key_counts_as_a_change_of_voters(harness: ReplicaHarness) -> None:
    for txs in permutations([harness.builder.bump("beta", 2), harness.builder.leave("gamma")]):
        with pytest.raises(ProtocolViolation, match="changes too many voters"):
            harness.chain.check_block(harness.block(1, *txs))


@pytest.mark.parametrize("away", ["alpha", "beta"])
def test_the_last_voter_stays(away: str) -> None:
    """The last voter can neither leave nor be quarantined, because no decision would be possible afterwards."""
    harness = ReplicaHarness(2)
    last = next(name for name in harness.order if name != away)
    harness.append(harness.builder.join("guest"))
    harness.append(harness.builder.leave(away))
    for tx in (harness.builder.leave(last), contradiction(harness, last)):
        with pytest.raises(ProtocolViolation, match="no voter would"):
            harness.check(tx)
    with pytest.raises(ProtocolViolation, match="no voter would"):
        ReplicaHarness(1, at=0).submit(harness.builder.leave("alpha"))
    harness.check(harness.builder.leave("guest"))


def test_learners_do_not_count_towards_the_limit_on_voter_changes(harness: ReplicaHarness) -> None:
    harness.append(harness.builder.join("guest"))
    harness.append(harness.builder.leave("guest"), harness.builder.leave("beta"))
    assert len(harness.chain.members()) == 3


@pytest.mark.parametrize(
    ("action", "details"),
    [
        pytest.param("expel", {"reason": "lies"}, id="one voter less"),
        pytest.param("set_weight", {"weight": 7}, id="a weight counts as a change"),
    ],
)
def test_an_approved_action_that_changes_too_many_waits_for_the_next_block(
    harness: ReplicaHarness, action: str, details: dict[str, object]
) -> None:
    tx, raw = proposal_tx(
        harness.federation, "alpha", 1, harness.wall_ms, action, swarm=swarm("delta").hex(), **details
    )
    ballots = [ballot_tx(harness.federation, name, 1, raw) for name in ("alpha", "beta", "gamma")]
    harness.append(tx, *ballots, harness.builder.bump("beta", 2))
    assert not harness.chain.standing.outcomes
    assert harness.chain.state.overdue(harness.wall_ms)
    draft = harness.chain.draft([], harness.wall_ms)
    assert (draft.decides, draft.included) == (True, ())
    delta = harness.member("delta")
    assert (delta.state, delta.certified_weight) == (MemberState.ACTIVE, 1)


def test_the_handover_begins_an_epoch_even_if_no_weight_changes() -> None:
    builder = ChainBuilder()
    builder.order(builder.join("beta"))
    builder.order(builder.promote("beta"))
    epoch = builder.chain.epoch
    builder.order(encode_tx(GovernTx((support(builder.federation, swarm("beta"), 1, queen("beta")),))))
    assert (builder.chain.epoch, len(builder.chain.validators())) == (epoch + 1, 2)


# drafts


def test_a_draft_includes_valid_transactions_and_gives_reasons_for_the_others(harness: ReplicaHarness) -> None:
    tx, *ballots = harness.ballots()
    bad = harness.builder.leave("eve")
    draft = harness.chain.draft([ballots[0], tx, ballots[0], bad], harness.wall_ms)
    assert draft.included == (tx, ballots[0])
    assert [refused for refused, _ in draft.refused] == [ballots[0], bad]
    assert [type(error) for _, error in draft.refused] == [Stale, BadSignature]
    assert (draft.decides, draft.urgent) == (False, False)
    assert cbor.decode_as(draft.block, Block).txs == draft.included
    harness.chain.check_block(draft.block)


def test_draft_reports_urgency_and_whether_it_decides_a_proposal(harness: ReplicaHarness) -> None:
    assert harness.chain.draft([harness.builder.leave("beta")], harness.wall_ms).urgent
    assert harness.chain.draft(harness.ballots(), harness.wall_ms).decides


def test_a_drafts_time_advances(harness: ReplicaHarness) -> None:
    draft = harness.chain.draft(harness.ballots(), 0)
    assert cbor.decode_as(draft.block, Block).time_ms == harness.chain.time_ms + 1


def test_draft_respects_the_block_size_limit(harness: ReplicaHarness) -> None:
    pieces = [encode_tx(LeaveTx(bytes([number]) * 16_000)) for number in range(80)]
    filling = [harness.proposal_tx(number) for number in range(10)]
    step = harness.chain.draft([*filling, *pieces], harness.wall_ms)
    assert step.included == tuple(filling)
    large = large_proposals(harness)
    draft = harness.chain.draft(large, harness.wall_ms)
    assert 0 < len(draft.included) < len(large)
    assert draft.included == tuple(large[: len(draft.included)])
    assert len(draft.block) <= MAX_BLOCK < len(draft.block) + MAX_TX + 4096
    harness.chain.check_block(draft.block)


def test_draft_respects_the_transaction_count_limit(harness: ReplicaHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chain, "MAX_TXS", 3)
    txs = [harness.proposal_tx(number) for number in range(5)]
    draft = harness.chain.draft(txs, harness.wall_ms)
    assert (draft.included, draft.refused) == (tuple(txs[:3]), ())


def large_proposals(harness: ReplicaHarness) -> list[bytes]:
    """More proposals of the maximum size than a block holds."""
    certificate = "ab" * 20_000
    return [
        proposal_tx(
            harness.federation, harness.order[number % 4], number, harness.wall_ms, "admit", certificate=certificate
        )[0]
        for number in range(40)
    ]


# forks


def test_two_certified_blocks_at_one_height_are_a_verifiable_fork(harness: ReplicaHarness) -> None:
    first, other = harness.block(1), harness.block(2)
    proof = harness.certificate(Phase.COMMIT, harness.core(other))
    harness.grow(first)
    harness.grow(harness.block(3))
    with raises(Equivocation, "two different blocks", f"height {harness.chain.height - 1}"):
        harness.chain.append(other, proof)


def test_fork_from_before_the_handover_is_detected(harness: ReplicaHarness) -> None:
    """The creator may have started the fork with a new key that the same block names."""
    fork = ChainBuilder(harness.chain.params)
    fork.governor = queen("alpha", 2)
    block, proof = fork.order(fork.bump("alpha", 2))
    with pytest.raises(Equivocation, match="height 1"):
        harness.chain.append(block, proof)


def test_uncertified_block_at_a_decided_height_is_not_a_fork(harness: ReplicaHarness) -> None:
    first, other = harness.block(1), harness.block(2)
    prepared = harness.certificate(Phase.PREPARE, harness.core(other))
    harness.grow(first)
    with pytest.raises(BadSignature):
        harness.chain.append(other, prepared)
    assert harness.chain.height == harness.height - 1


def test_the_cache_of_validated_blocks_is_bounded_and_cleared_by_a_new_block(harness: ReplicaHarness) -> None:
    """A leader can make others validate any number of blocks, so they cache only the last few."""
    blocks = [harness.block(number) for number in range(20)]
    for block in blocks:
        harness.chain.check_block(block)
    assert len(harness.chain._judged) == 8
    harness.grow(blocks[0])
    assert harness.chain._judged == {}
