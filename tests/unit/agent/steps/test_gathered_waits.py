"""A step wakes only its own waiter, so gathering many of them takes linear time."""

from __future__ import annotations

import asyncio

from zenmesh.agent import Task
from zenmesh.agent.attempt.hooks import Hooks
from zenmesh.agent.common import waiting
from zenmesh.testing import attempts, run_worker


def test_steps_do_not_wake_the_sleeps_of_their_task(monkeypatch):
    waits, wait_for_event = [], waiting._wait_for_event

    async def count_wait(event: object, seconds: float | None) -> None:
        waits.append(seconds)
        await wait_for_event(event, seconds)

    monkeypatch.setattr(waiting, "_wait_for_event", count_wait)
    monkeypatch.setattr(attempts._TestHooks, "sleep", Hooks.sleep)

    async def work(task: Task) -> None:
        sleeps = asyncio.gather(*(task.sleep_async(1000) for _ in range(20)))
        for number in range(20):
            await task.step_async(f"step {number}", asyncio.sleep, 0)
        sleeps.cancel()

    run_worker(work)
    assert sum((seconds or 0) > 900 for seconds in waits) == 20
