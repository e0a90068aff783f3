"""The transaction pool: its order, its limits, early ballots, and transactions that need no block."""

from __future__ import annotations

import pytest

from consensus.bft.pool import MAX_ASIDE, Pool
from consensus.blocks import QuarantineTx, encode_tx
from consensus.governance.proposals import Choice
from tests.support.chain_builder import swarm
from tests.support.replica_group import ballot_tx, proposal_tx
from tests.support.replica_harness import ReplicaHarness
from wire.errors import DecodeError, Overloaded, RemoteError, Stale

NOW = 100


def pool_of(harness: ReplicaHarness, most: int = 100, most_bytes: int = 1 << 20) -> Pool:
    pool = Pool(harness.chain, most, most_bytes)
    pool.renew(harness.wall_ms)
    return pool


def fill(pool: Pool, harness: ReplicaHarness, *txs: bytes, now: int = NOW) -> None:
    for tx in txs:
        pool.add(tx, now, harness.wall_ms)


@pytest.fixture
def pool(harness: ReplicaHarness) -> Pool:
    return pool_of(harness)


def test_transactions_keep_their_order_of_arrival(pool: Pool, harness: ReplicaHarness) -> None:
    assert pool.oldest() is None
    txs = [harness.proposal_tx(3), harness.builder.leave("beta"), harness.proposal_tx(1)]
    for at, tx in enumerate(txs):
        fill(pool, harness, tx, now=NOW + at)
    assert (pool.all(), len(pool), pool.oldest()) == (txs, 3, NOW)
    pool.remove(txs[0])
    assert (pool.all(), pool.oldest()) == (txs[1:], NOW + 1)
    assert (txs[0] in pool, txs[1] in pool) == (False, True)


def test_a_duplicate_transaction_is_accepted_and_stored_once(harness: ReplicaHarness) -> None:
    pool = pool_of(harness, most=1)
    tx = harness.proposal_tx()
    fill(pool, harness, tx, tx, now=NOW)
    assert pool.all() == [tx]


@pytest.mark.parametrize("bound", ["number", "bytes"])
def test_the_pool_is_bounded_and_a_removal_makes_room(harness: ReplicaHarness, bound: str) -> None:
    first, second, third = (harness.proposal_tx(number) for number in (1, 2, 3))
    size = len(first) + len(second)
    pool = pool_of(harness, most=2) if bound == "number" else pool_of(harness, most_bytes=size)
    fill(pool, harness, first, second)
    with pytest.raises(Overloaded):
        fill(pool, harness, third)
    pool.remove(third)
    pool.remove(first)
    pool.remove(first)
    fill(pool, harness, third)
    assert pool.all() == [second, third]


def test_an_invalid_transaction_is_refused(pool: Pool, harness: ReplicaHarness) -> None:
    tx, raw = proposal_tx(harness.federation, harness.order[0], 1, harness.wall_ms)
    ballot = ballot_tx(harness.federation, harness.order[1], 1, raw)
    for bad, kind in (
        (b"\xff", DecodeError),
        (harness.builder.leave("beta", 2), RemoteError),
        (proposal_tx(harness.federation, "eve", 1, harness.wall_ms)[0], RemoteError),
        (proposal_tx(harness.federation, harness.order[0], 1, harness.wall_ms - 60_000)[0], Stale),
        (encode_tx(QuarantineTx(b"x", b"y")), RemoteError),
    ):
        with pytest.raises(kind):
            fill(pool, harness, bad)
    fill(pool, harness, tx, ballot)
    other = ballot_tx(harness.federation, harness.order[1], 1, raw, Choice.REJECT)
    with pytest.raises(Stale):
        fill(pool, harness, other)
    assert pool.all() == [tx, ballot]


# ballots before their proposal


def test_early_ballot_waits_for_its_proposal(pool: Pool, harness: ReplicaHarness) -> None:
    tx, *ballots = harness.ballots()
    other, *_ = harness.ballots(2)
    fill(pool, harness, *ballots, *ballots)
    assert pool.all() == []
    fill(pool, harness, other)
    assert pool.all() == [other]
    fill(pool, harness, tx)
    assert pool.all() == [other, tx, *ballots]


def test_early_ballot_waits_until_its_proposal_is_on_the_chain(harness: ReplicaHarness) -> None:
    """The proposal arrives in another leader's block, so it never enters this pool."""
    pool = pool_of(harness)
    tx, *ballots = harness.ballots()
    fill(pool, harness, *ballots)
    harness.append(tx)
    pool.renew(harness.wall_ms)
    assert pool.all() == ballots


def test_a_ballot_on_a_decided_proposal_is_stale(pool: Pool, harness: ReplicaHarness) -> None:
    tx, *ballots = harness.ballots()
    harness.append(tx, *ballots[:3])
    pool.renew(harness.wall_ms)
    with pytest.raises(Stale):
        fill(pool, harness, ballots[3])


def test_invalid_early_ballots_are_dropped_when_their_proposal_arrives(harness: ReplicaHarness) -> None:
    """The pool has two ballots of one voter, and more ballots than it has room for."""
    pool = pool_of(harness, most=2)
    tx, raw = proposal_tx(harness.federation, harness.order[0], 1, harness.wall_ms)
    voters = (harness.order[1], harness.order[1], harness.order[2])
    choices = (Choice.APPROVE, Choice.REJECT, Choice.APPROVE)
    ballots = [ballot_tx(harness.federation, v, 1, raw, c) for v, c in zip(voters, choices, strict=True)]
    fill(pool, harness, *ballots)
    fill(pool, harness, tx)
    assert pool.all() == [tx, ballots[0]]
    pool.remove(tx)
    pool.remove(ballots[0])
    fill(pool, harness, harness.proposal_tx(2), harness.builder.leave("beta"))
    assert len(pool) == 2


def test_removing_an_absent_transaction_frees_no_room(harness: ReplicaHarness) -> None:
    first, second = harness.proposal_tx(1), harness.proposal_tx(2)
    pool = pool_of(harness, most_bytes=len(first))
    fill(pool, harness, first)
    pool.remove(second)
    with pytest.raises(Overloaded):
        fill(pool, harness, second)


def test_duplicate_early_ballot_is_dropped_when_the_proposal_arrives(pool: Pool, harness: ReplicaHarness) -> None:
    tx, raw = proposal_tx(harness.federation, harness.order[0], 1, harness.wall_ms)
    yes, no = (
        ballot_tx(harness.federation, harness.order[1], 1, raw, choice) for choice in (Choice.APPROVE, Choice.REJECT)
    )
    fill(pool, harness, yes, no)
    fill(pool, harness, tx)
    assert pool.all() == [tx, yes]


def test_oldest_early_ballot_is_evicted_at_the_limit(harness: ReplicaHarness) -> None:
    pool = pool_of(harness, most=MAX_ASIDE * 2)
    kept, gone = 1, 0
    for number in range(MAX_ASIDE + 1):
        _, raw = proposal_tx(harness.federation, harness.order[0], number, harness.wall_ms)
        fill(pool, harness, ballot_tx(harness.federation, harness.order[1], number, raw))
    for number, count in ((gone, 1), (kept, 3)):
        fill(pool, harness, harness.proposal_tx(number))
        assert len(pool) == count


# after a block


def test_a_new_block_removes_the_ordered_and_the_outdated_transactions(pool: Pool, harness: ReplicaHarness) -> None:
    tx, *ballots = harness.ballots()
    leave, bump = harness.builder.leave("beta"), harness.builder.bump("beta", 2)
    fill(pool, harness, tx, *ballots, leave)
    harness.append(tx, *ballots[:3])
    pool.renew(harness.wall_ms)
    assert pool.all() == [leave], "the fourth ballot came too late"
    harness.append(bump)
    pool.renew(harness.wall_ms)
    assert pool.all() == []


def test_a_second_change_of_voters_waits_for_the_next_block(pool: Pool, harness: ReplicaHarness) -> None:
    leaves = [harness.builder.leave(name) for name in harness.order[1:3]]
    fill(pool, harness, *leaves)
    assert pool.all() == leaves
    pool.renew(harness.wall_ms)
    assert pool.all() == leaves
    draft = harness.chain.draft(pool.all(), harness.wall_ms)
    assert (draft.included, draft.refused) == ((leaves[0],), ())
    harness.grow(draft.block)
    pool.renew(harness.wall_ms)
    assert pool.all() == [leaves[1]]
    assert harness.chain.member(swarm(harness.order[1])) is None


def test_clock_that_was_ahead_leaves_no_stale_deadline(pool: Pool, harness: ReplicaHarness) -> None:
    pool.add(harness.builder.leave("beta"), 0, harness.wall_ms + 3_600_000)
    tx = harness.proposal_tx(1)
    pool.add(tx, 0, harness.wall_ms)
    assert tx in pool
