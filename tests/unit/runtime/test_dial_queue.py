"""Many handshakes take turns, and neither a few dials nor silent addresses wait for them."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from mesh.runtime.dial_queue import AT_ONCE, FEW, DialQueue, keep_slot


async def starts(dials: int, *, links: int = 0, connects: bool = True) -> list[float]:
    """Return the start times of dials that take 3 s each."""
    queue, times, began = DialQueue(lambda: links), [], trio.current_time()

    async def dial(timeout_s: float) -> bool:
        times.append(trio.current_time() - began)
        if connects:
            keep_slot()
        await trio.sleep(3)
        return connects

    async with trio.open_nursery() as nursery:
        for _ in range(dials):
            nursery.start_soon(queue.run, dial)
    return times


async def test_a_few_dials_begin_at_once(autojump_clock: MockClock) -> None:
    assert await starts(FEW) == [0] * FEW


async def test_a_handshake_keeps_its_slot_for_twice_its_time(autojump_clock: MockClock) -> None:
    assert await starts(3 * AT_ONCE, links=FEW) == pytest.approx([0, 0, 6, 6, 12, 12])


async def test_a_silent_address_keeps_its_slot_for_half_a_second(autojump_clock: MockClock) -> None:
    assert await starts(3 * AT_ONCE, links=FEW, connects=False) == pytest.approx([0, 0, 0.5, 0.5, 1, 1])
