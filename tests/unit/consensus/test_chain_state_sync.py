"""State sync of a chain: it reaches the state of the others, and refuses invalid records."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import cbor2
import pytest
from msgspec.structs import replace

from consensus import history, snapshot
from consensus.blocks import Block, sign_core
from consensus.chain import Chain
from consensus.governance.state import GovernanceState
from consensus.history import HistoryRecord
from consensus.membership import MemberState
from consensus.tickets import Anchor
from tests.support.chain_builder import queen, swarm
from tests.support.long_chains import SPACING, Story, caught_up, creators, told
from tests.support.outcomes import raises
from wire import cbor
from wire.errors import Equivocation, Offence, ProtocolViolation, RemoteError, Stale


@pytest.fixture
def story() -> Story:
    return told()


def test_a_newcomer_syncs_epoch_by_epoch_and_reaches_the_common_state(story: Story) -> None:
    course = story.course()
    assert len(course) < story.chain.height // 2, "most blocks are passed over"
    newcomer = caught_up(story.fresh(), story)
    assert (newcomer.height, newcomer.head_hash, newcomer.epoch) == (
        story.chain.height, story.chain.head_hash, story.chain.epoch
    )  # fmt: skip
    assert newcomer.state == story.chain.state, "to the last outcome, and in the same order"
    assert list(newcomer.standing.outcomes) == list(story.chain.standing.outcomes)
    assert newcomer.whole
    assert newcomer.time_ms == story.chain.time_ms
    assert newcomer.first > SPACING
    assert newcomer.blocks(newcomer.first - 1, 1 << 20) == [], "what is not held is not served"
    assert newcomer.blocks(newcomer.first, 1 << 20) == story.chain.blocks(newcomer.first, 1 << 20)


@pytest.mark.parametrize("from_end", [1, 2, 8, 9, 21, 30, 50, 60])
def test_lagging_node_syncs_from_its_own_last_block(story: Story, from_end: int) -> None:
    laggard = standing_at(story, story.chain.height - from_end)
    held = laggard.height
    assert caught_up(laggard, story).state == story.chain.state
    assert laggard.records()[:held] == [HistoryRecord(*pair) for pair in story.chain.all_blocks()[:held]], (
        "it forgets nothing"
    )


def test_a_synced_chain_serves_the_same_records_to_others(story: Story) -> None:
    second = caught_up(story.fresh(), story)
    third = story.fresh()
    for record in second.course(0, None, 1 << 30):
        third.append(*record)
    for block, certificate in second.blocks(third.height + 1, 1 << 30):
        third.append(block, certificate)
    assert third.state == story.chain.state


def test_the_records_of_a_synced_chain_rebuild_it_from_the_genesis(story: Story) -> None:
    newcomer = caught_up(story.fresh(), story)
    again = story.fresh()
    for record in newcomer.records():
        assert again.append(*record)
    assert (again.state, again.first, again.whole) == (newcomer.state, newcomer.first, True)
    assert newcomer.proof_of(newcomer.first) == newcomer.records()[: len(story.course())]


def test_a_chain_of_a_creator_supports_state_sync() -> None:
    builder = creators(40)
    newcomer = Chain.from_genesis(builder.chain.genesis.raw)
    for record in builder.chain.course(0, None, 1 << 30):
        newcomer.append(*record)
    for block, certificate in builder.chain.blocks(newcomer.height + 1, 1 << 30):
        newcomer.append(block, certificate)
    assert (newcomer.state, newcomer.whole) == (builder.chain.state, True)


@pytest.mark.parametrize("leaped", [False, True], ids=["from the genesis", "behind a leap"])
def test_the_proof_of_a_block_is_short(story: Story, leaped: bool) -> None:
    chain = caught_up(story.fresh(), story) if leaped else story.chain
    for height in range(chain.first, chain.height + 1):
        way = chain.proof_of(height)
        proven = story.fresh()
        for record in way:
            assert proven.append(*record)
        assert proven.height == height
        assert height not in story.states or proven.state_hash == story.hash(height)
    assert len(chain.proof_of(chain.height)) < 40


def test_a_proof_has_all_earlier_blocks_if_the_snapshot_is_too_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot, "MAX_SNAPSHOT", 100)
    chain = told().chain
    assert chain.proof_of(80) == chain.records()[:80]


# refusals


def with_state(state: bytes) -> HistoryRecord:
    """Block 16 and its certificate, with this snapshot in place of the state before it."""
    return HistoryRecord(*pair(told(), 16), state)


def with_certificate(certificate: bytes) -> HistoryRecord:
    return told().sync_to(16)._replace(certificate=certificate)


def state_at(height: int) -> bytes:
    return snapshot.encode(told().states[height], whole=True)


def with_changed(table: int, column: int, value: object) -> HistoryRecord:
    """The right snapshot, but for one value in the first row of one of its tables."""
    rows = cbor2.loads(state_at(15))
    rows[table][0][column] = value
    return with_state(cbor.encode(rows))


def without_an_outcome() -> HistoryRecord:
    """Fold the oldest outcome into the digest of earlier ones. The hash stays the same."""
    rows, first = cbor2.loads(state_at(15)), next(iter(told().states[15].standing.outcomes.values()))
    rows[8], rows[9] = GovernanceState(params=told().chain.params).closed(first).history, rows[9][1:]
    return with_state(cbor.encode(rows))


def signed_by_one_of_four() -> HistoryRecord:
    core, _, signatures = cbor2.loads(pair(told(), 16)[1])
    return with_certificate(cbor.encode([core, b"\x01", signatures[:1]]))


HOSTILE: dict[str, tuple[Callable[[], HistoryRecord], str]] = {
    "another state": (lambda: with_state(state_at(14)), "does not match the certified state hash"),
    "a state of another epoch": (lambda: with_state(state_at(40)), "does not match the certified state hash"),
    "a weight": (lambda: with_changed(2, 5, 9), "does not match the certified state hash"),
    "a truncated snapshot": (lambda: with_state(state_at(15)[:-1]), "."),
    "no snapshot": (lambda: with_state(b"\x80"), "."),
    "a huge one": (lambda: with_state(bytes(snapshot.MAX_SNAPSHOT + 1)), "."),
    "a term that was never": (lambda: with_changed(2, 7, 9), "no record of a member's current term"),
    "outcomes left out": (without_an_outcome, "missing proposal outcomes"),
    "an outcome that was not": (lambda: with_changed(9, 1, "REJECTED"), "does not match the certified state hash"),
    "a certificate that is too light": (signed_by_one_of_four, "signers do not form a quorum"),
    "another block's certificate": (
        lambda: with_certificate(pair(told(), 17)[1]),
        "certificate is for a different block",
    ),
    "a later epoch": (lambda: told().sync_to(40), "from another epoch"),
}


def pair(story: Story, height: int) -> tuple[bytes, bytes]:
    return story.chain.blocks(height, 0)[0]


@pytest.mark.parametrize("name", HOSTILE)
def test_malicious_state_sync_leaves_the_chain_unchanged(story: Story, name: str) -> None:
    make, why = HOSTILE[name]
    chain = standing_at(story, 9)
    before = (chain.height, chain.state, chain.head_hash, chain.records())
    with pytest.raises(RemoteError, match=why):
        chain.append(*make())
    assert (chain.height, chain.state, chain.head_hash, chain.records()) == before
    assert caught_up(chain, story).state == story.chain.state, "and it goes on"


def standing_at(story: Story, height: int, anchor: Anchor | None = None) -> Chain:
    chain = Chain.from_genesis(story.chain.genesis.raw, anchor=anchor)
    for block, certificate in story.chain.all_blocks()[:height]:
        chain.append(block, certificate)
    return chain


def test_a_state_sync_to_an_invalid_block_is_refused(story: Story) -> None:
    """A lying quorum can make a valid certificate, so the block's rules are still checked."""
    chain = standing_at(story, 9)
    with pytest.raises(ProtocolViolation, match="block is empty"):
        chain.append(*certified_variant(story, chain, 16, txs=()), state_at(15))
    assert chain.height == 9


def certified_variant(story: Story, chain: Chain, height: int, **changes: Any) -> tuple[bytes, bytes]:
    """Return the story's block of this height with other fields, and a certificate of all voters for it."""
    block = replace(cbor.decode_as(pair(story, height)[0], Block), **changes)
    raw = cbor.encode_struct(block)
    core = story.harness.core(raw, height=height, epoch=block.epoch)
    signed = {swarm(name): sign_core(core, queen(name)) for name in story.harness.order}
    return raw, chain.validators().certify(core, signed)


@pytest.mark.parametrize("at", [0, 12, 15, 16, 17, 25])
def test_state_sync_cannot_skip_the_anchor(story: Story, at: int) -> None:
    anchor = Anchor(0, at, story_hash(story, at))
    chain = standing_at(story, 9, anchor)
    if 9 < at < 15:
        with pytest.raises(ProtocolViolation, match="skips the anchor block"):
            chain.append(*story.sync_to(16))
    else:
        assert chain.append(*story.sync_to(16))
        assert chain.anchored is (at <= 16)


@pytest.mark.parametrize("at", [15, 16])
def test_a_state_sync_to_another_anchor_is_refused(story: Story, at: int) -> None:
    chain = standing_at(story, 9, Anchor(0, at, bytes(32)))
    with raises(ProtocolViolation, "not match", "anchor block", offence=Offence.CHAIN):
        chain.append(*story.sync_to(16))


def story_hash(story: Story, height: int) -> bytes:
    known = history.hash_of(story.chain._history.at(height))
    return known or story.chain.federation_id


def test_the_records_for_a_state_sync_stop_before_the_anchor(story: Story) -> None:
    last = max(story.chain.checkpoints._checkpoints)
    (*_, landing) = story.chain.course(0, last - 1, 1 << 30)
    assert cbor.decode_as(landing.block, Block).height == last - SPACING + 1
    assert story.chain.course(0, SPACING, 1 << 30) == [], "so far back no checkpoint is kept"
    assert story.chain.course(story.chain.height, None, 1 << 30) == []


def test_synced_chain_proves_an_anchor_with_epoch_end_blocks(story: Story) -> None:
    """The server lacks the earlier blocks. It proves an anchor that ended an epoch by each epoch's last block."""
    server = caught_up(story.fresh(), story)
    way = server.course(0, 7, 1 << 30)
    assert [cbor.decode_as(record.block, Block).height for record in way] == list(range(1, 8))
    assert all(record.state is None for record in way)
    chain = Chain.from_genesis(story.chain.genesis.raw, anchor=Anchor(0, 7, story_hash(story, 7)))
    for record in way:
        chain.append(*record)
    assert chain.anchored
    assert caught_up(chain, story).state == story.chain.state


def test_oversized_state_is_not_served(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot, "MAX_SNAPSHOT", 100)
    assert told().course() == []


def test_the_records_for_a_state_sync_can_be_fetched_in_parts() -> None:
    story, chain = told(), told().fresh()
    turns = 0
    while part := story.chain.course(chain.height, None, 1):
        (record,) = part
        chain.append(*record)
        turns += 1
    for block, certificate in story.chain.blocks(chain.height + 1, 1 << 20):
        chain.append(block, certificate)
    assert turns == len(story.course())
    assert chain.state == story.chain.state


def test_synced_chain_is_whole_once_it_has_all_blocks_a_promotion_may_reference(story: Story) -> None:
    chain = standing_at(story, 9)
    chain.append(*story.sync_to(16))
    for height in range(17, 23):
        chain.append(*pair(story, height))
        assert not chain.whole
    chain.append(*pair(story, 23))
    assert chain.whole


def test_a_chain_synced_without_outcomes_is_whole_only_after_a_sync_that_has_them(story: Story) -> None:
    chain = standing_at(story, 9)
    chain.append(*story.sync_to(16, whole=False))
    for height in range(17, 25):
        chain.append(*pair(story, height))
    assert not chain.whole
    assert chain.state.hash == story.hash(24), "and yet it knows what is voted on"
    chain.append(*story.sync_to(25))
    for height in range(26, 33):
        chain.append(*pair(story, height))
    assert chain.whole


def test_a_synced_chain_continues_from_the_target_and_ignores_skipped_blocks(story: Story) -> None:
    chain = standing_at(story, 9)
    chain.append(*story.sync_to(16))
    assert chain.time_ms == cbor.decode_as(pair(story, 16)[0], Block).time_ms
    assert not chain.append(*pair(story, 12))
    assert not chain.append(*pair(story, 16))


def test_a_fork_after_the_state_sync_is_proven(story: Story) -> None:
    chain = standing_at(story, 9)
    chain.append(*story.sync_to(16))
    chain.append(*pair(story, 17))
    with raises(Equivocation, "two different blocks", "height 17"):
        chain.append(*certified_variant(story, chain, 17, time_ms=chain.time_ms + 1))


def test_a_certified_promotion_that_names_a_block_before_the_state_sync_is_accepted() -> None:
    """A chain cannot check a promotion right after a state sync, since it lacks the named block. Voters have it."""
    story = Story(epochs=0, calm=2)
    gone, harness = story.harness.order[-1], story.harness
    state = harness.chain.state
    learner = state.membership.put(swarm(gone), MemberState.LEARNER).weighed()
    harness.chain.state = type(state)(learner, state.standing, state.epoch)
    promotion = harness.writer().promote(gone)
    harness.order = [name for name in harness.order if name != gone]
    with pytest.raises(Stale):
        for _ in range(12):
            harness.check(promotion)
            story.decide()


def test_blocks_that_changed_the_membership_are_found_after_any_state_sync(story: Story) -> None:
    chain = caught_up(story.fresh(), story)
    assert chain.changes(0) == story.chain.changes(0)
    heights = [cbor.decode_as(block, Block).height for block in story.chain.changes(20)]
    assert heights == [height for height in range(21, story.chain.height + 1) if ends_an_epoch(story, height)]
    assert len(heights) > 1


def ends_an_epoch(story: Story, height: int) -> bool:
    return story.states[height].epoch > story.states[height - 1].epoch


def test_a_chain_satisfies_only_anchors_that_it_matches_or_has_not_reached(story) -> None:
    chain = standing_at(story, 9)
    assert chain.satisfies(Anchor(0, 7, story_hash(story, 7)))
    assert chain.satisfies(Anchor(0, 10, bytes(32)))
    assert not chain.satisfies(Anchor(0, 7, bytes(32)))
    assert not chain.satisfies(Anchor(0, 9, bytes(32)))
