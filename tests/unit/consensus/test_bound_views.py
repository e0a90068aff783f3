"""Locks bind a view, replicas that missed its NEW_VIEW get it, and a restart remembers it."""

from __future__ import annotations

import pytest

from consensus.bft.messages import NewView, Phase
from consensus.chain import Chain
from tests.support.replica_harness import Locked, ReplicaHarness
from wire import cbor
from wire.ids import sha256
from wire.types import MessageType

PRE_PREPARE, PREPARE, NEW_VIEW = MessageType.PRE_PREPARE, MessageType.PREPARE, MessageType.NEW_VIEW


def bind(harness: ReplicaHarness) -> Locked:
    """Start view 2, bound to a block that was proposed earlier."""
    lock = harness.locked(harness.block(1))
    harness.wall_ms += 3_600_000
    harness.begin(2, [harness.change(2, name, lock) for name in harness.quorum()], lock)
    return lock


def test_the_bound_block_is_prepared_whatever_its_time(harness: ReplicaHarness) -> None:
    lock = bind(harness)
    harness.hear(PRE_PREPARE, harness.pre_prepare(lock.block, view=2))
    assert harness.voted(PREPARE) == [sha256(lock.block)]


def test_leader_is_blamed_for_not_proposing_the_bound_block(harness: ReplicaHarness) -> None:
    bind(harness)
    harness.hear(PRE_PREPARE, harness.pre_prepare(harness.block(2), view=2))
    assert "required by the view change" in harness.blamed
    assert not harness.voted(PREPARE)


def test_a_view_bound_to_a_block_has_a_deadline(harness: ReplicaHarness) -> None:
    bind(harness)
    assert harness.replica.next_deadline(harness.now, harness.wall_ms) is not None


@pytest.mark.parametrize(("height", "place"), [(63, 2), (64, 3)])
def test_new_view_comes_from_the_leader_of_the_next_height(height: int, place: int) -> None:
    """After a planned rotation of leaders, the leader of the next height sends the NEW_VIEW."""
    harness = ReplicaHarness(at=place)
    harness.grow_to(height)
    harness.call_with_two(2)
    assert len(harness.says(NEW_VIEW)) == 1
    other = ReplicaHarness(at=0)
    other.grow_to(height)
    other.hear(NEW_VIEW, harness.says(NEW_VIEW)[0], harness.me)
    assert (other.replica.view, other.blamed) == (2, "")


def test_binding_does_not_apply_to_the_next_height(harness: ReplicaHarness) -> None:
    lock = bind(harness)
    harness.grow(lock.block)
    block = harness.block(3)
    harness.hear(PRE_PREPARE, harness.pre_prepare(block, view=2))
    assert harness.voted(PREPARE) == [sha256(block)]


def test_a_view_change_for_a_view_that_has_begun_is_answered_with_its_new_view(harness: ReplicaHarness) -> None:
    body = cbor.encode_struct(harness.new_view(2))
    harness.hear(NEW_VIEW, body, harness.leader(2))
    harness.call(1, harness.others[0])
    assert harness.says(NEW_VIEW) == [body]
    harness.call(2, harness.others[0])
    assert harness.says(NEW_VIEW) == []  # it was just sent, and may contain a whole block
    harness.met(harness.others[1])
    assert harness.says(NEW_VIEW) == [body]


def test_view_0_needs_no_new_view(harness: ReplicaHarness) -> None:
    assert harness.call(0, harness.others[0]) == []
    assert harness.met(harness.others[0]) == []


def test_the_new_view_of_an_abandoned_view_is_not_resent(harness: ReplicaHarness) -> None:
    harness.begin(2)
    harness.time_out()
    harness.met(harness.others[0])
    assert not harness.says(NEW_VIEW)


def test_restarted_leader_resumes_the_view_that_it_started(harness: ReplicaHarness) -> None:
    harness.time_out()
    harness.call_with_two(1)
    body = harness.says(NEW_VIEW)
    harness.restart()
    assert (harness.replica.view, harness.replica.entered) == (1, True)
    harness.call(1, harness.others[2])
    assert harness.says(NEW_VIEW) == body


def test_own_view_change_still_counts_after_a_restart(harness: ReplicaHarness) -> None:
    harness.time_out()
    harness.restart()
    assert (harness.replica.view, harness.replica.entered) == (1, False)
    harness.call_with_two(1)
    assert [len(cbor.decode_as(body, NewView).changes) for body in harness.says(NEW_VIEW)] == [3]


def test_leader_starts_its_view_after_recovering_the_base_block(harness: ReplicaHarness) -> None:
    block = harness.block(1)
    before: Chain = harness.chain.copy(lambda *_: True)
    certificate = harness.certificate(Phase.COMMIT, harness.core(block))
    harness.grow(block, certificate)
    harness.time_out()
    harness.call_with_two(1)
    body = harness.says(NEW_VIEW)
    harness.restart(before)
    assert (harness.replica.view, harness.replica.entered) == (1, False)
    harness.grow(block, certificate)
    harness.call_with_two(1)
    assert harness.says(NEW_VIEW) == body
    assert harness.replica.entered
