"""NEW_VIEW: the leader's message, the effect of locks, and the reasons to refuse one."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import pytest

from consensus.bft.effects import Blame, Effect, Fetch, Note, NoteKind, Serve
from consensus.bft.messages import NewView, NewViewHeader, ViewChange
from tests.support.chain_builder import swarm
from tests.support.outcomes import mentions
from tests.support.replica_harness import ReplicaHarness
from wire import cbor, cose
from wire.ids import sha256
from wire.types import MessageType

PRE_PREPARE, PREPARE = MessageType.PRE_PREPARE, MessageType.PREPARE
VIEW_CHANGE, NEW_VIEW = MessageType.VIEW_CHANGE, MessageType.NEW_VIEW

Begin = Callable[[ReplicaHarness], NewView]


def begun(harness: ReplicaHarness) -> NewView:
    """The NEW_VIEW that the replica just sent."""
    [body] = harness.says(NEW_VIEW)
    return cbor.decode_as(body, NewView)


def test_the_next_leader_begins_its_view_once_a_quorum_calls_for_it(harness: ReplicaHarness) -> None:
    harness.time_out()
    harness.call(1, harness.others[0])
    assert not harness.says(NEW_VIEW), "with its own call that is no quorum of four"
    harness.call(1, harness.others[1])
    message = begun(harness)
    header = cbor.decode_as(cose.parse(message.header).payload, NewViewHeader)
    assert (header.epoch, header.view, len(message.changes)) == (harness.chain.epoch, 1, 3)
    assert (message.certificate, message.block) == (None, None)
    assert harness.replica.entered
    assert [note.kind for note in harness.of(Note)][:1] == [NoteKind.VIEW_ENTERED]


def test_a_majority_of_seven_begins_no_view() -> None:
    harness = ReplicaHarness(7)
    for name in harness.others[:3]:
        harness.call(1, name)
        assert not harness.says(NEW_VIEW)
    harness.call(1, harness.others[3])
    assert len(begun(harness).changes) == 5
    other = ReplicaHarness(7, at=0)
    other.begin(2, [other.change(2, name) for name in other.order[:4]])
    assert mentions(other.blamed, "NEW_VIEW", "not contain a quorum")


def test_a_replica_that_leads_another_view_does_not_begin_it(harness: ReplicaHarness) -> None:
    for name in harness.others:
        harness.call(2, name)
        assert not harness.says(NEW_VIEW)
    assert (harness.replica.view, harness.replica.entered) == (2, False)


def test_view_changes_for_a_view_with_another_leader_cause_no_new_view(harness: ReplicaHarness) -> None:
    harness.time_out()
    for name in harness.others:
        harness.call(6, name)
        assert not harness.says(NEW_VIEW)


def test_view_change_for_a_later_view_does_not_start_an_earlier_one(harness: ReplicaHarness) -> None:
    harness.time_out()
    for view, name in zip((1, 9), harness.others, strict=False):
        harness.call(view, name)
        assert not harness.says(NEW_VIEW)
    harness.call(1, harness.others[2])
    assert len(begun(harness).changes) == 3


@pytest.mark.parametrize(
    ("locks", "forced"),
    [
        pytest.param([None, None], None, id="nobody is locked: it is free"),
        pytest.param([(1, 0), None], 1, id="one is locked"),
        pytest.param([(1, 0), (2, 3)], 2, id="the lock of the latest view"),
        pytest.param([(2, 3), (1, 0)], 2, id="whoever comes first"),
    ],
)
def test_leader_proposes_the_block_of_the_latest_lock(
    harness: ReplicaHarness, locks: list[tuple[int, int] | None], forced: int | None
) -> None:
    for view in (1, 2, 3, 4):
        harness.time_out()
        assert harness.replica.view == view
        harness.call_with_two(view)
    harness.time_out()
    for lock, name in zip(locks, harness.others, strict=False):
        harness.call(5, name, None if lock is None else harness.locked(harness.block(lock[0]), lock[1]))
    message = begun(harness)
    block = None if forced is None else harness.block(forced)
    assert message.block == block
    assert block is None or harness.proposed() == [block]


def test_lock_below_the_base_is_not_binding(harness: ReplicaHarness) -> None:
    """A lagging replica is locked on a block of a decided height. The leader must not propose that block again."""
    behind = ReplicaHarness(at=0)
    lock = behind.locked(behind.block(1))
    harness.grow(harness.block(1))
    harness.time_out()
    body = cbor.encode_struct(behind.change(1, harness.others[0], lock))
    harness.hear(VIEW_CHANGE, body, harness.others[0])
    assert harness.of(Serve)
    harness.call(1, harness.others[1])
    assert begun(harness).block is None


def test_view_changes_from_a_later_height_count_once_the_blocks_arrive(harness: ReplicaHarness) -> None:
    ahead = ReplicaHarness(at=0)
    block = ahead.block(1)
    ahead.grow(block)
    harness.time_out()
    for name in harness.others[:2]:
        harness.hear(VIEW_CHANGE, cbor.encode_struct(ahead.change(1, name)), name)
        assert harness.of(Fetch) == [Fetch(swarm(name))]
        assert not harness.says(NEW_VIEW)
    harness.grow(block)
    assert len(begun(harness).changes) == 3


def test_a_view_begins_and_its_leaders_block_is_prepared(harness: ReplicaHarness) -> None:
    assert [type(effect) for effect in harness.begin(2)] == [Note]
    assert (harness.replica.view, harness.replica.entered) == (2, True)
    block = harness.block()
    harness.hear(PRE_PREPARE, harness.pre_prepare(block, view=2))
    assert harness.voted(PREPARE) == [sha256(block)]


def test_another_block_may_be_prepared_in_a_later_view(harness: ReplicaHarness) -> None:
    harness.hear(PRE_PREPARE, harness.pre_prepare(harness.block(1)))
    harness.begin(2)
    harness.hear(PRE_PREPARE, harness.pre_prepare(harness.block(2), view=2))
    assert harness.voted(PREPARE) == [sha256(harness.block(2))]


def test_the_timeout_of_a_view_restarts_when_its_new_view_arrives() -> None:
    harness = ReplicaHarness(at=2)
    harness.submit(harness.proposal_tx())
    harness.tick(1)
    harness.tick(1.5)
    harness.begin(1)
    assert (harness.replica.view, harness.replica.entered) == (1, True)
    harness.tick(1.9)
    assert harness.replica.view == 1
    harness.tick(0.1)
    assert harness.replica.view == 2


def changes(harness: ReplicaHarness, count: int = 3, **says: object) -> list[ViewChange]:
    return [harness.change(2, name, **says) for name in harness.order[:count]]  # type: ignore[arg-type]


def bound(harness: ReplicaHarness, **parts: bytes | None) -> NewView:
    """Return a NEW_VIEW that carries a locked block. `parts` override its fields."""
    lock = harness.locked(harness.block(1))
    message = harness.new_view(2, [harness.change(2, name, lock) for name in harness.quorum()], lock)
    return msgspec.structs.replace(message, **parts)


REFUSED = [
    pytest.param(lambda c: c.new_view(2, federation=bytes(32)), "another federation", id="another federation"),
    pytest.param(lambda c: c.new_view(2, name=c.order[0]), "not signed by the view's leader", id="not by its leader"),
    pytest.param(lambda c: c.new_view(2, name="eve"), "not signed by the view's leader", id="by a stranger"),
    pytest.param(lambda c: c.new_view(2, changes(c, 2)), "does not contain a quorum", id="too few changes"),
    pytest.param(
        lambda c: c.new_view(2, changes(c, 2) * 2), "two view changes from the same validator", id="a change twice"
    ),
    pytest.param(
        lambda c: c.new_view(2, changes_hash=bytes(32)), "do not match the hash", id="other changes than it signed"
    ),
    pytest.param(
        lambda c: c.new_view(2, [c.change(3, n) for n in c.order]),
        "for a different view",
        id="changes to a later view",
    ),
    pytest.param(
        lambda c: c.new_view(2, [c.change(1, n) for n in c.order]),
        "for a different view",
        id="changes to an earlier view",
    ),
    pytest.param(
        lambda c: c.new_view(2, changes(c, epoch=c.chain.epoch + 1)),
        "for a different view",
        id="changes in another epoch",
    ),
    pytest.param(
        lambda c: c.new_view(2, changes(c, federation=bytes(32))),
        "another federation",
        id="another federation's changes",
    ),
    pytest.param(
        lambda c: c.new_view(2, [*changes(c, 2), c.change(2, "eve")]),
        "not from a validator",
        id="a stranger's change",
    ),
    pytest.param(lambda c: bound(c, certificate=None), "missing the prepared block", id="bound, without certificate"),
    pytest.param(lambda c: bound(c, block=None), "missing the prepared block", id="bound, without block"),
    pytest.param(lambda c: bound(c, block=c.block(2)), "does not match its lock", id="bound, with another block"),
    pytest.param(
        lambda c: bound(c, certificate=c.locked(c.block(2)).certificate),
        "for a different block",
        id="bound, other certificate",
    ),
]


@pytest.mark.parametrize(("make", "why"), REFUSED)
def test_an_invalid_new_view_is_refused_and_blamed(harness: ReplicaHarness, make: Begin, why: str) -> None:
    harness.hear(NEW_VIEW, cbor.encode_struct(make(harness)), harness.others[0])
    [blame] = harness.of(Blame)
    assert why in blame.error.detail
    assert (harness.replica.view, harness.replica.entered) == (0, True)


@pytest.mark.parametrize(
    ("later", "answer"),
    [
        pytest.param(-1, lambda c, who: Serve(who, c.chain.height), id="an earlier epoch"),
        pytest.param(1, lambda c, who: Fetch(who), id="a later epoch"),
    ],
)
def test_a_new_view_of_another_epoch_starts_an_exchange_of_blocks(
    harness: ReplicaHarness, later: int, answer: Callable[[ReplicaHarness, bytes], Effect]
) -> None:
    message = harness.new_view(2, changes(harness), name="eve", epoch=harness.chain.epoch + later)
    effects = harness.hear(NEW_VIEW, cbor.encode_struct(message), harness.others[0])
    assert effects == [answer(harness, swarm(harness.others[0]))]


@pytest.mark.parametrize(
    "story",
    [
        pytest.param(lambda c: c.begin(2), id="the view has begun"),
        pytest.param(lambda c: c.begin(3), id="a later one has begun"),
        pytest.param(lambda c: [c.call(3, name) for name in c.others[:2]], id="it was left"),
    ],
)
def test_an_outdated_new_view_changes_nothing(
    harness: ReplicaHarness, story: Callable[[ReplicaHarness], object]
) -> None:
    story(harness)
    before = (harness.replica.view, harness.replica.entered)
    assert harness.begin(2) == []
    assert (harness.replica.view, harness.replica.entered) == before


def test_a_new_view_from_a_later_height_waits_for_the_missing_blocks(harness: ReplicaHarness) -> None:
    ahead = ReplicaHarness(at=0)
    block = ahead.block(1)
    ahead.grow(block)
    harness.hear(NEW_VIEW, cbor.encode_struct(ahead.new_view(2)), harness.leader(2))
    assert harness.of(Fetch) == [Fetch(swarm(harness.leader(2)))]
    assert harness.replica.view == 0
    harness.grow(block)
    assert (harness.replica.view, harness.replica.entered) == (2, True)
