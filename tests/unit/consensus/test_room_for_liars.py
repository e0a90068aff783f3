"""A Byzantine queen that sends only valid messages can use only a bounded share of time and chain space."""

from __future__ import annotations

from contextlib import suppress

import pytest

from consensus.blocks import RenewTx, encode_tx
from consensus.growth import ACCEPTED, EPOCH, PROPOSED, Growth
from tests.support.chain_builder import swarm
from tests.support.replica_group import ReplicaGroup, proposal_tx
from tests.support.replica_harness import ReplicaHarness
from wire.errors import Overloaded
from wire.time import SECOND
from wire.types import MessageType


def renewal(group: ReplicaGroup, number: int) -> bytes:
    """A certificate of delta that ends a millisecond later than the one before."""
    ends = group.builder.chain.member(swarm("delta"))
    assert ends is not None
    return encode_tx(RenewTx(group.builder.certificate("delta", not_after_ms=ends.not_after_ms + number)))


def test_certificate_changes_per_member_are_rate_limited() -> None:
    group = ReplicaGroup(4)
    chain = group.members["beta"].chain
    before = chain.epoch
    for number in range(1, 40):
        for name in group.names:
            with suppress(Overloaded):
                group.submit(name, renewal(group, number))
        group.run(0.5)
    assert chain.epoch - before == PROPOSED // EPOCH


def test_member_chain_usage_counts_for_one_hour() -> None:
    group, growth = ReplicaGroup(4), Growth()
    txs = [renewal(group, number) for number in range(ACCEPTED // EPOCH + 1)]
    assert growth.exceeds(txs, 0, ACCEPTED)
    growth.note(txs[:-1], 0)
    assert growth.copy().exceeds(txs[-1:], 59 * 60_000, ACCEPTED)
    assert not growth.exceeds(txs[-1:], 60 * 60_000, ACCEPTED)


def test_large_proposals_of_one_queen_do_not_fill_the_chain(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each proposal expires after a minute, so the limit on open proposals alone would not bound the chain."""
    monkeypatch.setattr("consensus.bft.pool.PROPOSED", 20 * 16_000)
    group = ReplicaGroup(4)
    standing, refused = group.members["beta"].chain, 0
    before = len(standing.all_blocks())
    many = [f"{number:02}" + "\U0001f41d" * 60 for number in range(64)]
    for number in range(48):
        tx, _ = proposal_tx(group.federation, "delta", number, group.wall_ms, "set_policy", allowed_types=many)
        for name in ("beta", "gamma"):
            try:
                group.submit(name, tx)
            except Overloaded:
                refused += 1
        if number % 16 == 15:
            group.run(61)
    added = sum(len(block) for block, _ in standing.all_blocks()[before:])
    assert 16 * 15_000 < added < 20 * 17_000
    assert refused == 2 * 28


def test_new_view_with_more_view_changes_than_voters_is_refused_unverified() -> None:
    harness = ReplicaHarness(at=0)
    harness.begin(2, [harness.change(2, name) for name in harness.order[:1] * 5])
    assert "more view changes" in harness.blamed


def test_repeated_view_change_is_not_answered_again(harness: ReplicaHarness) -> None:
    """Repeated VIEW_CHANGEs are answered once a second, because the NEW_VIEW may hold a block of one MiB."""
    for name in harness.others:
        harness.call(1, name)
    assert harness.replica.entered
    harness.says(MessageType.NEW_VIEW)
    harness.call(1, harness.others[0])
    assert len(harness.says(MessageType.NEW_VIEW)) == 1
    for _ in range(9):
        harness.call(1, harness.others[0])
        assert harness.says(MessageType.NEW_VIEW) == []
    harness.now += SECOND
    harness.call(1, harness.others[0])
    assert len(harness.says(MessageType.NEW_VIEW)) == 1


def test_usage_older_than_one_hour_is_forgotten() -> None:
    group, growth = ReplicaGroup(4), Growth()
    tx, delta = renewal(group, 1), swarm("delta")
    for minute in range(100):
        growth.note([tx], minute * 60_000)
    assert growth.of(delta, 99 * 60_000) == 60 * EPOCH
    assert growth.of(delta, 60 * 60_000) == 60 * EPOCH, "the minutes from 40 on are all that is kept"


def test_block_that_exceeds_a_members_usage_limit_gets_no_vote(monkeypatch: pytest.MonkeyPatch) -> None:
    """A Byzantine leader may propose such a block. The view then ends, and the next leader proposes less."""
    harness = ReplicaHarness()
    block = harness.block()
    monkeypatch.setattr("consensus.bft.normal_case.ACCEPTED", 10)
    harness.hear(MessageType.PRE_PREPARE, harness.pre_prepare(block))
    assert harness.says(MessageType.PREPARE) == []
    monkeypatch.undo()
    harness.hear(MessageType.PRE_PREPARE, harness.pre_prepare(block))
    assert harness.says(MessageType.PREPARE)
