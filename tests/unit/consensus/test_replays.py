"""A proposal is never decided twice, even after the state has dropped it. Old blocks still hold its ballots."""

from __future__ import annotations

from dataclasses import replace

import pytest

from consensus import replays
from consensus.bft.messages import Phase
from consensus.governance import state
from consensus.replays import Replays
from tests.support.replica_harness import ReplicaHarness
from wire.errors import Stale
from wire.types import MessageType

PRE_PREPARE, PREPARE = MessageType.PRE_PREPARE, MessageType.PREPARE


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> ReplicaHarness:
    """Three proposals are decided, of which the state has forgotten the first."""
    monkeypatch.setattr(state, "MAX_OUTCOMES", 2)
    harness = ReplicaHarness(at=1)
    for number in (1, 2, 3):
        harness.append(*harness.ballots(number))
    return harness


def proposed(harness: ReplicaHarness, number: int) -> bytes:
    return harness.offer(harness.block(1, *harness.ballots(number)))


def test_no_queen_votes_for_a_block_that_decides_a_proposal_again(harness: ReplicaHarness) -> None:
    block = proposed(harness, 1)
    assert harness.chain.check_block(block), "what is decided by blocks alone would be, with the very same ballots"
    assert (harness.voted(PREPARE), harness.blamed) == ([], "")
    harness.votes(Phase.PREPARE, harness.core(block))
    assert harness.replica.records() == []


def test_a_block_with_a_new_proposal_gets_a_vote(harness: ReplicaHarness) -> None:
    proposed(harness, 4)
    assert len(harness.voted(PREPARE)) == 1


def test_a_replayed_proposal_is_refused_by_the_pool(harness: ReplicaHarness) -> None:
    with pytest.raises(Stale, match="already been decided"):
        harness.submit(harness.proposal_tx(1))
    with pytest.raises(Stale, match="already on the chain"):
        harness.submit(harness.proposal_tx(2))
    harness.submit(harness.proposal_tx(4))
    assert harness.replica.pending == 1


def test_a_copy_of_a_chain_has_its_own_replay_set(harness: ReplicaHarness) -> None:
    twin = harness.chain.copy()
    harness.append(*harness.ballots(4))
    assert (len(twin.replays), len(harness.chain.replays)) == (1, 2)
    twin.adopt(harness.chain)
    assert len(twin.replays) == 2


def test_the_replay_set_is_bounded_by_deadlines_and_by_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replays, "MOST", 2000)
    harness = ReplicaHarness()
    harness.append(*harness.ballots(1))
    before = harness.chain.standing
    [outcome] = before.outcomes.values()
    after = replace(before, outcomes={}, forgotten=before.history)
    known = Replays()
    for number in range(6000):
        deadline_ms = 1_000 + number
        body = replace_body(outcome, number, deadline_ms)
        known.note(replace(before, outcomes={body.proposal.id: body}), after, time_ms=0)
    assert len(known) <= 2 * 2000 + 1024
    assert (0).to_bytes(16, "big") not in known
    assert (5999).to_bytes(16, "big") in known
    for number in range(6000, 9000):
        body = replace_body(outcome, number, 1_000 + number)
        known.note(replace(before, outcomes={body.proposal.id: body}), after, time_ms=1 << 40)
    assert len(known) <= 2 * 1024 + 1


def replace_body(outcome: state.Outcome, number: int, deadline_ms: int) -> state.Outcome:
    """Copy an outcome with another proposal id and deadline."""
    fields = {name: getattr(outcome.proposal.body, name) for name in outcome.proposal.body.__struct_fields__}
    changed = {**fields, "proposal": number.to_bytes(16, "big"), "deadline_ms": deadline_ms}
    return replace(outcome, proposal=replace(outcome.proposal, body=type(outcome.proposal.body)(**changed)))
