"""Many handshakes take turns, and neither a few dials nor silent addresses wait for them."""

from __future__ import annotations

from functools import partial

import pytest
import trio
from trio.testing import MockClock

from mesh.runtime.dial_queue import FEW, MAX_CONCURRENT_DIALS, DialQueue, await_answer, keep_slot


async def starts(dials: int, *, links: int = 0, connects: bool = True, answers: bool = True, takes=1) -> list[float]:
    """Return the start times of the dials."""
    queue, times, began = DialQueue(lambda: links), [], trio.current_time()

    async def dial(timeout_s: float) -> bool:
        times.append(trio.current_time() - began)
        if connects:
            await_answer()
        if answers:
            keep_slot()
        await trio.sleep(takes)
        return answers

    async with trio.open_nursery() as nursery:
        for target in range(dials):
            nursery.start_soon(queue.run, target, dial)
    return times


async def test_a_few_dials_start_concurrently(autojump_clock: MockClock) -> None:
    assert await starts(FEW) == [0] * FEW


async def test_a_handshake_keeps_its_slot_for_twice_its_time(autojump_clock: MockClock) -> None:
    assert await starts(3 * MAX_CONCURRENT_DIALS, links=FEW) == pytest.approx([0, 0, 2, 2, 4, 4])


async def test_a_peer_that_stalls_keeps_its_slot_for_a_second_and_a_half(autojump_clock: MockClock) -> None:
    assert await starts(3 * MAX_CONCURRENT_DIALS, links=FEW, takes=10) == pytest.approx(
        [0, 0, 1.5, 1.5, 3, 3], abs=0.01
    )


async def test_a_silent_address_keeps_its_slot_for_a_tenth_of_a_second(autojump_clock: MockClock) -> None:
    assert await starts(3 * MAX_CONCURRENT_DIALS, links=FEW, connects=False, answers=False) == pytest.approx(
        [0, 0, 0.1, 0.1, 0.2, 0.2]
    )


async def test_a_silent_connection_keeps_its_slot_for_half_a_second(autojump_clock: MockClock) -> None:
    assert await starts(3 * MAX_CONCURRENT_DIALS, links=FEW, answers=False) == pytest.approx(
        [0, 0, 0.5, 0.5, 1, 1], abs=0.01
    )


async def test_only_the_newest_of_the_waiting_dials_of_one_peer_runs(autojump_clock: MockClock) -> None:
    queue, ran = DialQueue(lambda: FEW), []

    async def stalls(number: int, timeout_s: float) -> bool:
        ran.append(number)
        keep_slot()
        await trio.sleep(timeout_s)
        return False

    async with trio.open_nursery() as nursery:
        for number in range(5):
            nursery.start_soon(queue.run, "flaps", partial(stalls, number))
            await trio.sleep(0.25)
    assert ran == [*range(MAX_CONCURRENT_DIALS), 4]
