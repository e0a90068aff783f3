"""The lock that replaces `trio.Lock` in py-libp2p."""

from __future__ import annotations

import trio
from trio.testing import assert_checkpoints, wait_all_tasks_blocked

from mesh.runtime.hardening.locks import BUDGET, EagerLock


async def test_waiters_acquire_the_lock_in_order_and_cancelled_ones_are_skipped():
    lock, steps = EagerLock(), []
    scopes = [trio.CancelScope() for _ in range(3)]

    async def hold(number):
        with scopes[number]:
            async with lock:
                steps.append(number)
                await trio.lowlevel.checkpoint()
                steps.append(number)

    async with trio.open_nursery() as nursery, lock:
        for number in range(3):
            nursery.start_soon(hold, number)
            await wait_all_tasks_blocked()
        scopes[1].cancel()
        assert steps == []
    await hold_once(lock)
    assert steps == [0, 0, 2, 2]


async def test_a_cancelled_task_does_not_get_a_free_lock():
    with trio.CancelScope() as scope:
        scope.cancel()
        await hold_once(EagerLock())
    assert scope.cancelled_caught


async def test_task_that_keeps_acquiring_the_lock_lets_others_run():
    lock = EagerLock()
    with assert_checkpoints():
        for _ in range(BUDGET):
            await hold_once(lock)


async def hold_once(lock):
    async with lock:
        pass
