"""A chain written by a clock that was ahead continues from its last block, and its certificates stay valid."""

from __future__ import annotations

import pytest

from consensus.certificates import DAY_MS, YEAR_MS, year_from
from consensus.clock import WINDOW_MS, ChainClock
from tests.support.replica_harness import ReplicaHarness
from wire.ids import sha256
from wire.time import SECOND
from wire.types import MessageType

NOW_MS = 1_800_000_000_000


def test_the_chain_clock_is_normally_the_wall_clock() -> None:
    clock = ChainClock()
    assert clock.read(1, NOW_MS - 5, 0, NOW_MS) == NOW_MS
    assert clock.read(2, NOW_MS + WINDOW_MS, SECOND, NOW_MS) == NOW_MS, "whoever is a little ahead hurries nobody"


def test_a_chain_clock_ahead_of_the_wall_clock_continues_from_the_last_block() -> None:
    clock, head_ms = ChainClock(), NOW_MS + YEAR_MS
    assert clock.read(1, head_ms, 5 * SECOND, NOW_MS) == head_ms
    assert clock.read(1, head_ms, 65 * SECOND, NOW_MS + 60_000) == head_ms + 60_000
    assert clock.read(1, head_ms, 65 * SECOND, head_ms + 1) == head_ms + 1, "the wall clock has caught up"


@pytest.mark.parametrize(
    ("block_ms", "then_ms"),
    [
        pytest.param(59_000, 59_000, id="a block of one that counts more slowly"),
        pytest.param(60_000 + WINDOW_MS, 60_000 + WINDOW_MS, id="a block is never after it"),
        pytest.param(60_000 + YEAR_MS, 60_000 + YEAR_MS, id="somebody's clock was wrong again"),
    ],
)
def test_the_chain_clock_follows_the_times_of_new_blocks(block_ms: int, then_ms: int) -> None:
    clock, head_ms = ChainClock(), NOW_MS + YEAR_MS
    clock.read(1, head_ms, 0, NOW_MS)
    assert clock.read(2, head_ms + block_ms, 60 * SECOND, NOW_MS) == head_ms + then_ms


def test_blocks_with_late_times_cannot_speed_up_the_chain_clock() -> None:
    """Ten blocks with the latest allowed times do not move the chain's clock ahead."""
    clock, head_ms = ChainClock(), NOW_MS + YEAR_MS
    clock.read(0, head_ms, 0, NOW_MS)
    for height in range(1, 11):
        block_ms = clock.read(height - 1, head_ms, height * SECOND, NOW_MS) + 1_000
        clock.read(height, block_ms, height * SECOND, NOW_MS)
    assert clock.read(10, block_ms, 60 * SECOND, NOW_MS) == head_ms + 60_000


@pytest.mark.parametrize(
    ("skew_ms", "accepted"),
    [(1, True), (WINDOW_MS, True), (WINDOW_MS + 1, False)],
)
def test_queens_continue_from_a_block_dated_next_year(harness: ReplicaHarness, skew_ms: int, accepted: bool) -> None:
    proposal = harness.proposal_tx(1)
    harness.wall_ms -= YEAR_MS
    block = harness.offer(harness.block(1, proposal, time_ms=harness.chain.time_ms + skew_ms))
    assert harness.voted(MessageType.PREPARE) == ([sha256(block)] if accepted else [])
    assert not harness.blamed


@pytest.mark.parametrize(
    ("wall_ms", "known_ms", "ends_ms"),
    [
        pytest.param(NOW_MS, 0, NOW_MS + YEAR_MS, id="a year from now"),
        pytest.param(NOW_MS, NOW_MS + DAY_MS, NOW_MS + YEAR_MS, id="by a ticket for a day"),
        pytest.param(NOW_MS - 9 * YEAR_MS, NOW_MS, NOW_MS + YEAR_MS, id="by a clock that is years behind"),
        pytest.param(NOW_MS, NOW_MS + 2 * YEAR_MS, NOW_MS + 3 * YEAR_MS, id="in a federation that is years ahead"),
    ],
)
def test_certificate_is_valid_for_most_of_a_year(wall_ms: int, known_ms: int, ends_ms: int) -> None:
    assert year_from(wall_ms, known_ms) == ends_ms
