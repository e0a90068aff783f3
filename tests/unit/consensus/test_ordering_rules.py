"""One replica's answers to PRE_PREPARE, PREPARE and COMMIT, and the messages that it ignores."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from consensus.bft.effects import Blame, Convict, Decided, Fetch, Note, NoteKind, Say, Serve, Store
from consensus.bft.messages import Phase
from consensus.bft.votes import AHEAD_HEIGHTS, AHEAD_VIEWS
from tests.support.chain_builder import swarm
from tests.support.replica_harness import ReplicaHarness
from wire.ids import sha256
from wire.types import MessageType

PRE_PREPARE, PREPARE, COMMIT = MessageType.PRE_PREPARE, MessageType.PREPARE, MessageType.COMMIT
CERTIFICATE = MessageType.CERTIFICATE

Body = Callable[[ReplicaHarness], bytes]


# PRE_PREPARE


def test_a_leaders_block_is_prepared_once_it_is_durable(harness: ReplicaHarness) -> None:
    block = harness.block()
    effects = harness.hear(PRE_PREPARE, harness.pre_prepare(block))
    assert harness.voted(PREPARE) == [sha256(block)]
    kinds = [type(effect) for effect in effects]
    assert kinds == [Store, Say]
    assert effects[0].record in harness.replica.records()  # type: ignore[union-attr]


REFUSED: list[object] = [
    pytest.param(lambda c: c.pre_prepare(c.block(), name=c.me), "bad signature", id="not by its leader"),
    pytest.param(lambda c: c.pre_prepare(c.block(), name=c.leader(1)), "bad signature", id="by the next leader"),
    pytest.param(
        lambda c: c.pre_prepare(c.block(2), core=c.core(c.block(1))),
        "does not match its hash",
        id="another block",
    ),
    pytest.param(
        lambda c: c.pre_prepare(c.block(), federation=bytes(32)), "another federation", id="another federation"
    ),
    pytest.param(
        lambda c: c.pre_prepare(c.block(parent_hash=bytes(32))), "does not extend the head", id="another parent"
    ),
    pytest.param(
        lambda c: c.pre_prepare(c.block(height=c.height + 1)),
        "does not extend the head",
        id="a block of a height later",
    ),
    pytest.param(
        lambda c: c.pre_prepare(c.block(time_ms=c.chain.time_ms)), "timestamp is not later", id="no later time"
    ),
    pytest.param(
        lambda c: c.pre_prepare(c.block(prev_state_hash=bytes(32))),
        "previous state hash does not match",
        id="another state",
    ),
    pytest.param(
        lambda c: c.pre_prepare(c.block(1, c.builder.leave("eve"))),
        "not signed",
        id="a transaction that may not be",
    ),
    pytest.param(lambda c: b"\xff", "not CBOR", id="no message"),
]


@pytest.mark.parametrize(("body", "why"), REFUSED)
def test_invalid_proposal_is_blamed_on_its_sender(harness: ReplicaHarness, body: Body, why: str) -> None:
    effects = harness.hear(PRE_PREPARE, body(harness), harness.others[2])
    [blame] = harness.of(Blame)
    assert blame.swarm == swarm(harness.others[2])
    assert why in blame.error.detail
    assert not [effect for effect in effects if isinstance(effect, Say | Store)]


@pytest.mark.parametrize(("skew", "accepted"), [(-10_001, False), (-10_000, True), (10_000, True), (10_001, False)])
def test_a_block_is_prepared_only_if_its_time_is_near_the_local_clock(
    harness: ReplicaHarness, skew: int, accepted: bool
) -> None:
    """The replica cannot tell whose clock is wrong, so it reports the skew and blames nobody."""
    harness.wall_ms += 60_000
    block = harness.offer(harness.block(time_ms=harness.wall_ms + skew))
    assert harness.voted(PREPARE) == ([sha256(block)] if accepted else [])
    assert [note.detail for note in harness.of(Note)] == ([] if accepted else [f"{skew} ms"])
    assert not harness.blamed


def test_a_second_block_in_a_view_is_not_prepared_and_convicts_the_leader(harness: ReplicaHarness) -> None:
    harness.hear(PRE_PREPARE, harness.pre_prepare(harness.block(1)))
    harness.hear(PRE_PREPARE, harness.pre_prepare(harness.block(2)), harness.others[2])
    assert not harness.voted(PREPARE)
    assert [proof.swarm for proof in harness.of(Convict)] == [swarm(harness.leader())]


def test_duplicate_block_changes_nothing(harness: ReplicaHarness) -> None:
    body = harness.pre_prepare(harness.block())
    harness.hear(PRE_PREPARE, body)
    assert harness.hear(PRE_PREPARE, body) == []


def test_a_proposal_of_a_view_that_was_left_is_ignored(harness: ReplicaHarness) -> None:
    harness.begin(2)
    assert harness.hear(PRE_PREPARE, harness.pre_prepare(harness.block(), view=0)) == []


def test_a_proposal_of_an_earlier_view_is_ignored_without_blame_in_a_bound_view(harness: ReplicaHarness) -> None:
    lock = harness.locked(harness.block(1))
    changes = [harness.change(2, name, lock) for name in harness.quorum()]
    harness.begin(2, changes, lock)
    assert harness.hear(PRE_PREPARE, harness.pre_prepare(harness.block(2), view=0)) == []


def test_proposal_for_a_future_view_is_buffered_until_the_view_starts(harness: ReplicaHarness) -> None:
    block = harness.block()
    assert harness.hear(PRE_PREPARE, harness.pre_prepare(block, view=2)) == []
    harness.begin(2)
    assert harness.voted(PREPARE) == [sha256(block)]


def test_proposal_is_buffered_until_the_new_view_message_arrives(harness: ReplicaHarness) -> None:
    block = harness.block()
    harness.time_out()
    harness.call(2, harness.others[0])
    harness.call(2, harness.others[1])
    assert (harness.replica.view, harness.replica.entered) == (2, False)
    assert not harness.voted(PREPARE)
    harness.hear(PRE_PREPARE, harness.pre_prepare(block, view=2))
    assert not harness.voted(PREPARE)
    harness.begin(2)
    assert harness.voted(PREPARE) == [sha256(block)]


def test_proposal_for_a_later_height_waits_for_the_previous_block(harness: ReplicaHarness) -> None:
    first = harness.block(1)
    ahead = ReplicaHarness()
    ahead.grow(first)
    second = ahead.block(2)
    harness.hear(PRE_PREPARE, ahead.pre_prepare(second))
    assert not harness.of(Fetch), "what decides the block before is on its way"
    harness.grow(first)
    assert harness.voted(PREPARE) == [sha256(second)]


def test_an_invalid_buffered_proposal_is_dropped_without_blame(harness: ReplicaHarness) -> None:
    forged = harness.pre_prepare(harness.block(), view=2, name=harness.others[0])
    harness.hear(PRE_PREPARE, forged, harness.others[0])
    harness.begin(2)
    assert not harness.voted(PREPARE)
    assert not harness.blamed


# heights and epochs


@pytest.mark.parametrize("kind", [PRE_PREPARE, PREPARE, COMMIT, CERTIFICATE])
@pytest.mark.parametrize(
    ("where", "answer"),
    [
        pytest.param(lambda c: {"height": 3}, lambda c, who: Serve(who, 3), id="a decided height"),
        pytest.param(lambda c: {"height": 0}, lambda c, who: Serve(who, 1), id="height 0"),
        pytest.param(
            lambda c: {"epoch": c.chain.epoch - 1}, lambda c, who: Serve(who, c.chain.height), id="an earlier epoch"
        ),
        pytest.param(lambda c: {"height": c.height + 2}, lambda c, who: Fetch(who), id="a later height"),
        pytest.param(lambda c: {"epoch": c.chain.epoch + 1}, lambda c, who: Fetch(who), id="a later epoch"),
    ],
)
def test_blocks_are_sent_to_lagging_peers_and_requested_from_peers_ahead(
    harness: ReplicaHarness,
    kind: MessageType,
    where: Callable[[ReplicaHarness], dict[str, int]],
    answer: Callable[..., object],
) -> None:
    name, block = harness.others[2], harness.block()
    core = harness.core(block, **where(harness))
    phase = Phase.PREPARE if kind is CERTIFICATE else Phase[kind.name]
    body = harness.pre_prepare(block, core=core) if kind is PRE_PREPARE else harness.vote(phase, core, name)
    if kind is CERTIFICATE:
        body = harness.news(phase, harness.certificate(phase, core))
    assert harness.hear(kind, body, name) == [answer(harness, swarm(name))]


@pytest.mark.parametrize("phase", [Phase.PREPARE, Phase.COMMIT])
@pytest.mark.parametrize(
    ("off", "answer"),
    [
        pytest.param(-1, lambda c, who: Serve(who, c.chain.height), id="the block decided last"),
        pytest.param(+1, lambda c, who: Fetch(who), id="the block after this one"),
    ],
)
def test_only_a_repeated_vote_for_an_adjacent_height_starts_an_exchange_of_blocks(
    harness: ReplicaHarness, phase: Phase, off: int, answer: Callable[..., object]
) -> None:
    core = harness.core(harness.block(), height=harness.height + off)
    for name in harness.others[1:]:
        vote = harness.vote(phase, core, name)
        assert harness.hear(MessageType[phase.name], vote, name) == []
        assert harness.hear(MessageType[phase.name], vote, name) == [answer(harness, swarm(name))]


# PREPARE and COMMIT


def test_a_quorum_of_prepares_locks_and_is_answered_with_commit(harness: ReplicaHarness) -> None:
    block = harness.block()
    core = harness.core(block)
    harness.hear(PRE_PREPARE, harness.pre_prepare(block))
    harness.votes(Phase.PREPARE, core, harness.others[:1])
    assert not harness.voted(COMMIT), "with its own that is no quorum of four"
    harness.votes(Phase.PREPARE, core, harness.others[1:2])
    assert harness.voted(COMMIT) == [sha256(block)]
    assert [note.kind for note in harness.of(Note)] == [NoteKind.PREPARED]
    harness.votes(Phase.PREPARE, core, harness.others[2:])
    assert not harness.voted(COMMIT), "it says so once"


def test_prepares_without_their_block_wait_for_it(harness: ReplicaHarness) -> None:
    block = harness.block()
    harness.votes(Phase.PREPARE, harness.core(block))
    assert not harness.voted(COMMIT)
    harness.hear(PRE_PREPARE, harness.pre_prepare(block))
    assert harness.voted(PREPARE) == harness.voted(COMMIT) == [sha256(block)]


def test_prepares_of_another_view_lock_nothing(harness: ReplicaHarness) -> None:
    block = harness.offer()
    harness.votes(Phase.PREPARE, harness.core(block, view=1))
    assert not harness.voted(COMMIT)


@pytest.mark.parametrize(
    ("story", "view"),
    [
        pytest.param(lambda c: None, 1, id="a view to come"),
        pytest.param(lambda c: c.time_out(), 0, id="the view that was just left"),
        pytest.param(lambda c: c.time_out(), 1, id="the view that has not begun"),
        pytest.param(lambda c: c.begin(2), 0, id="a view long left"),
    ],
)
def test_a_certificate_of_another_view_than_the_present_one_locks_nothing(
    harness: ReplicaHarness, story: Callable[[ReplicaHarness], object], view: int
) -> None:
    block = harness.offer()
    story(harness)
    core = harness.core(block, view)
    harness.hear(CERTIFICATE, harness.news(Phase.PREPARE, harness.certificate(Phase.PREPARE, core)))
    assert not harness.voted(COMMIT)
    harness.votes(Phase.PREPARE, core)
    assert not harness.voted(COMMIT)
    assert not harness.blamed


@pytest.mark.parametrize("view", [0, 1, 5])
def test_commit_quorum_decides_in_any_view(harness: ReplicaHarness, view: int) -> None:
    block = harness.offer()
    harness.votes(Phase.COMMIT, harness.core(block, view), harness.others[:2])
    assert not harness.of(Decided)
    harness.votes(Phase.COMMIT, harness.core(block, view), harness.others[2:])
    assert [decided.block for decided in harness.of(Decided)] == [block]
    assert harness.chain.all_blocks()[-1][0] == block


@pytest.mark.parametrize("later", [-1, 1])
def test_commits_of_another_epoch_decide_nothing(harness: ReplicaHarness, later: int) -> None:
    block = harness.offer()
    harness.votes(Phase.COMMIT, harness.core(block, epoch=harness.chain.epoch + later))
    assert not harness.of(Decided)


def test_commits_from_different_views_are_not_combined(harness: ReplicaHarness) -> None:
    block = harness.offer()
    for view, name in enumerate(harness.others):
        harness.votes(Phase.COMMIT, harness.core(block, view), [name])
    assert not harness.of(Decided)


def test_a_replica_that_hears_of_a_decision_without_its_block_fetches_it(harness: ReplicaHarness) -> None:
    block = harness.block()
    harness.votes(Phase.COMMIT, harness.core(block))
    [fetch] = harness.of(Fetch)
    assert fetch.swarm in map(swarm, harness.others)
    assert not harness.of(Decided)


@pytest.mark.parametrize("phase", [Phase.PREPARE, Phase.COMMIT])
@pytest.mark.parametrize(
    ("body", "why"),
    [
        pytest.param(lambda c, p, core: c.vote(p, core, "eve"), "not from a validator", id="a stranger's"),
        pytest.param(lambda c, p, core: c.vote(p, core, "beta", "gamma"), "bad signature", id="in another's name"),
        pytest.param(
            lambda c, p, core: c.vote(Phase(3 - p), core, "beta"), "bad signature", id="signed as the other phase"
        ),
        pytest.param(
            lambda c, p, core: c.vote(p, c.core(c.block(), federation=bytes(32)), "beta"),
            "another federation",
            id="another federation's",
        ),
    ],
)
def test_a_forged_vote_is_blamed_on_its_sender(
    phase: Phase, body: Callable[[ReplicaHarness, Phase, object], bytes], why: str
) -> None:
    harness = ReplicaHarness(at=sorted(["alpha", "beta", "gamma", "delta"], key=swarm).index("alpha"))
    harness.hear(MessageType[phase.name], body(harness, phase, harness.core(harness.block())), "gamma")
    assert why in harness.blamed


@pytest.mark.parametrize(
    ("view", "heights", "counts"),
    [
        pytest.param(AHEAD_VIEWS, 0, True, id="a view not too far"),
        pytest.param(AHEAD_VIEWS + 1, 0, False, id="a view too far"),
        pytest.param(0, AHEAD_HEIGHTS - 1, True, id="a height not too far"),
        pytest.param(0, AHEAD_HEIGHTS, False, id="a height too far"),
    ],
)
def test_votes_far_in_the_future_are_ignored(harness: ReplicaHarness, view: int, heights: int, counts: bool) -> None:
    """The replica detects a conflicting vote only if it kept the first one."""
    name = harness.others[0]
    for number in (1, 2):
        core = harness.core(harness.block(number), view, height=harness.height + heights)
        harness.hear(PREPARE, harness.vote(Phase.PREPARE, core, name), name)
    assert bool(harness.of(Convict)) is counts


def test_own_vote_received_from_a_peer_is_ignored(harness: ReplicaHarness) -> None:
    block = harness.block()
    core = harness.core(block)
    harness.hear(PRE_PREPARE, harness.pre_prepare(block))
    harness.votes(Phase.COMMIT, core, harness.others[:2])
    harness.hear(COMMIT, harness.vote(Phase.COMMIT, core, harness.me), harness.others[0])
    assert not harness.of(Decided)


def test_a_vote_that_is_known_is_not_verified_again(harness: ReplicaHarness) -> None:
    core = harness.core(harness.block())
    harness.hear(PREPARE, harness.vote(Phase.PREPARE, core, harness.others[0]))
    harness.hear(PREPARE, harness.vote(Phase.PREPARE, core, harness.others[0], "eve"))
    assert not harness.blamed
