"""A replica across heights and epochs: the state that it drops or keeps, and when it may not vote."""

from __future__ import annotations

import pytest

from consensus.bft.effects import Decided, Fetch, Say, Serve
from consensus.bft.messages import Phase
from consensus.bft.replica_state import ReplicaConfig
from tests.support.chain_builder import swarm
from tests.support.replica_harness import ReplicaHarness
from wire.ids import sha256
from wire.time import seconds
from wire.types import MessageType

PRE_PREPARE, PREPARE, COMMIT = MessageType.PRE_PREPARE, MessageType.PREPARE, MessageType.COMMIT
NEW_VIEW = MessageType.NEW_VIEW


def decide(harness: ReplicaHarness, block: bytes) -> None:
    """Deliver the PRE_PREPARE, PREPAREs and COMMITs that decide `block`."""
    harness.hear(PRE_PREPARE, harness.pre_prepare(block))
    core = harness.core(block)
    for phase in (Phase.PREPARE, Phase.COMMIT):
        harness.votes(phase, core)


# heights


def test_consecutive_heights_are_decided_in_one_view(harness: ReplicaHarness) -> None:
    for number in (1, 2, 3):
        block = harness.block(number)
        decide(harness, block)
        assert [decided.block for decided in harness.of(Decided)] == [block]
        assert harness.replica.records() == [], "votes on it are of no use any more"
        assert harness.replica.view == 0


def test_a_block_removes_its_transactions_from_the_pool(harness: ReplicaHarness) -> None:
    harness.submit(harness.proposal_tx(1))
    harness.submit(harness.proposal_tx(2))
    harness.grow(harness.block(1))
    assert (harness.replica.pending, harness.replica.waits_for(harness.proposal_tx(2), harness.wall_ms)) == (1, True)
    assert not harness.replica.waits_for(harness.proposal_tx(1), harness.wall_ms)
    assert harness.replica.scale == 1, "four validators need no longer timeouts"


def test_a_new_block_restarts_the_view_timeout(harness: ReplicaHarness) -> None:
    harness.submit(harness.proposal_tx(2))
    harness.tick(0.9)
    harness.grow(harness.block(1))
    harness.tick(0.9)
    assert harness.replica.view == 0
    harness.tick(0.1)
    assert harness.replica.view == 1


def test_no_view_change_carries_the_lock_of_a_decided_height(harness: ReplicaHarness) -> None:
    """The chain grew without the replica's knowledge. Others would refuse a VIEW_CHANGE with that old lock."""
    harness.submit(harness.proposal_tx(2))
    block = harness.block(1)
    core = harness.core(block)
    harness.hear(PRE_PREPARE, harness.pre_prepare(block))
    harness.votes(Phase.PREPARE, core)
    harness.chain.append(block, harness.certificate(Phase.COMMIT, core))
    harness.tick(60)
    assert harness.says(MessageType.VIEW_CHANGE) == []


def test_no_timer_is_due_when_everything_is_decided(harness: ReplicaHarness) -> None:
    harness.submit(harness.ballots()[0])
    assert harness.replica.next_deadline(harness.now, harness.wall_ms) is not None
    decide(harness, harness.block(1, *harness.ballots()))
    assert harness.replica.next_deadline(harness.now, harness.wall_ms) is None
    assert harness.tick(3600) == []


def test_an_idle_replica_continues_a_view_change_that_it_joined() -> None:
    harness = ReplicaHarness(at=1)
    harness.call_with_two(2)
    assert (harness.replica.view, harness.replica.pending) == (2, 0)
    harness.tick(60)
    assert harness.replica.view == 3


def test_votes_on_a_decided_height_are_discarded(harness: ReplicaHarness) -> None:
    height = harness.height
    decide(harness, harness.block(1))
    votes = harness.replica._state.votes
    assert votes.views(Phase.PREPARE, height) == votes.views(Phase.COMMIT, height) == []


def test_held_items_are_reevaluated_only_after_a_change() -> None:
    """A lagging replica asks once for missing blocks, not again for every new message."""
    harness, ahead = ReplicaHarness(at=1), ReplicaHarness(at=0)
    first = ahead.block(1)
    ahead.grow(first)
    ahead.grow(ahead.block(2))
    sender = harness.leader()
    body = ahead.pre_prepare(ahead.block(3))
    assert harness.hear(PRE_PREPARE, body) == [Fetch(swarm(sender))]
    assert harness.tick(0.1) == []
    vote = harness.vote(Phase.PREPARE, harness.core(first), harness.others[1])
    assert harness.hear(PREPARE, vote, harness.others[1]) == []
    assert harness.hear(PRE_PREPARE, body) == [Fetch(swarm(sender))], "who says it again is asked again"
    harness.begin(2)
    assert harness.of(Fetch) == [Fetch(swarm(sender))]
    harness.grow(first)
    assert harness.of(Fetch) == []


def test_a_leader_by_rotation_resends_the_new_view_of_its_predecessor() -> None:
    harness = ReplicaHarness(at=2, config=ReplicaConfig(repeat=seconds(0.1)))
    harness.begin(1)
    harness.grow_to(64)
    assert harness.replica.leader().swarm == swarm(harness.me)
    harness.submit(harness.proposal_tx())
    harness.tick(0.1)
    assert len(harness.says(NEW_VIEW)) == 1


# restarts and outsiders


def test_after_a_restart_its_own_votes_count_again(harness: ReplicaHarness) -> None:
    block = harness.offer()
    harness.votes(Phase.PREPARE, harness.core(block), harness.others[:2])
    harness.restart()
    harness.votes(Phase.COMMIT, harness.core(block), harness.others[:2])
    assert [decided.block for decided in harness.of(Decided)] == [block]


def test_own_proposal_is_restored_after_a_restart(harness: ReplicaHarness) -> None:
    block = harness.block()
    body = harness.pre_prepare(block)
    harness.hear(PRE_PREPARE, body)
    harness.restart()
    assert not harness.hear(PRE_PREPARE, body)
    harness.votes(Phase.PREPARE, harness.core(block), harness.others[:2])
    assert harness.says(COMMIT)


def test_leader_killed_while_proposing_repeats_the_same_proposal() -> None:
    """Its PRE_PREPARE is in the journal, its own PREPARE is not, and the transactions are forgotten."""
    harness = ReplicaHarness(at=0)
    harness.submit(harness.proposal_tx())
    harness.tick(0.01)
    said = harness.says(PRE_PREPARE)
    [block] = harness.proposed()
    del harness.journal[1:]
    harness.restart()
    harness.submit(harness.builder.leave("beta"))
    assert harness.says(PRE_PREPARE) == said
    assert harness.voted(PREPARE) == [sha256(block)]


def test_non_voting_replica_is_silent_and_blames_nobody(harness: ReplicaHarness) -> None:
    """A learner follows the chain, but neither reads nor sends consensus messages."""
    outsider = ReplicaHarness(at=1)
    outsider.me = "eve"
    outsider.restart()
    assert not outsider.replica.voting
    for kind in (PRE_PREPARE, PREPARE):
        assert outsider.hear(kind, b"\xff", harness.others[0]) == []
    assert outsider.tick(100) == outsider.met(harness.others[0]) == []
    outsider.grow(outsider.block())
    assert outsider.replica.next_deadline(outsider.now, outsider.wall_ms) is None, "though a proposal is open"


def test_another_epoch_begins_with_view_0_and_other_voters(harness: ReplicaHarness) -> None:
    harness.begin(3)
    harness.append(harness.builder.leave(harness.others[2]))
    assert (harness.replica.view, harness.replica.entered, len(harness.replica.validators)) == (0, True, 3)
    assert harness.replica.records() == []
    late = harness.hear(
        PREPARE, harness.vote(Phase.PREPARE, harness.core(harness.block(), epoch=0), harness.others[0])
    )
    assert [type(effect) for effect in late] == [Serve]


def test_replica_stops_voting_after_it_leaves(harness: ReplicaHarness) -> None:
    harness.append(harness.builder.leave(harness.me))
    assert not harness.replica.voting


def test_leaders_of_future_views_are_known(harness: ReplicaHarness) -> None:
    assert [harness.replica.leader(ahead).swarm for ahead in range(5)] == [
        swarm(harness.order[place]) for place in (0, 1, 2, 3, 0)
    ]


def test_view_changes_from_a_previous_epoch_no_longer_count() -> None:
    harness = ReplicaHarness(7)
    harness.call(3, harness.others[0])
    harness.append(harness.builder.leave(harness.others[5]))
    harness.call(3, harness.others[1])
    assert harness.replica.view == 0
    harness.call(3, harness.others[0])
    assert harness.replica.view == 3


@pytest.mark.parametrize("at", [0, 1], ids=["who would lead", "another one"])
def test_a_queen_stops_voting_at_the_block_that_replaces_it(at: int) -> None:
    """Its swarm votes with another key now. The old queen's signatures would not count, and would be an offence."""
    harness = ReplicaHarness(at=at)
    harness.submit(harness.proposal_tx(2))
    harness.tick(0.001)
    block = harness.block(1, harness.builder.bump(harness.me, 2))
    harness.grow(block)
    assert harness.chain.validators().position(swarm(harness.me)) is not None
    assert not harness.of(Say)
    assert not harness.replica.voting
    assert not any(isinstance(effect, Say) for effect in harness.tick(60))


def test_a_replica_waits_only_for_what_it_has_not_discarded() -> None:
    harness = ReplicaHarness()
    unwanted, wanted = harness.proposal_tx(1), harness.proposal_tx(2)
    harness.submit(unwanted)
    harness.submit(wanted)
    harness.replica.discard(lambda tx: tx == unwanted)
    assert [harness.replica.waits_for(tx, 0) for tx in (unwanted, wanted)] == [False, True]
