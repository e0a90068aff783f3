"""The same workloads on zenmesh, DBOS and Temporal. `durable_engines` runs each module as a program.

`waiting N` runs `TASKS_PER_SLOT * N` tasks, N at a time, in a worker that imports pydantic-ai. Each task sleeps for
`SLEEP_S`, as if it waited for a model. `steps` runs tasks of `STEPS` empty steps, one after another.
`batch N` runs N empty tasks on a worker with `BATCH_SLOTS` slots, after a first batch that is not timed.
`chats N` runs N concurrent chats of `TURNS` turns. A turn has one step, and adds its reply to the chat's history.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from statistics import median

SLEEP_S, TASKS_PER_SLOT = 2.0, 5
STEPS, ROUNDS = 20, 30
BATCH_SLOTS = 100
TURNS = 10
RESULT_FILE = "seconds"


async def time_steps(run_task: Callable[[int], Awaitable[object]]) -> float:
    """Return the median time of a task that adds 1 to its input in each step. The first task is not counted."""
    times = []
    for number in range(1 + ROUNDS):
        began = time.perf_counter()
        assert await run_task(number) == number + STEPS
        times.append(time.perf_counter() - began)
    return median(times[1:])


async def time_batch(run_batch: Callable[[range], Awaitable[list[int]]], count: int) -> float:
    """Return the time of a batch of tasks that each add 1 to their input."""
    await run_batch(range(-BATCH_SLOTS, 0))
    began = time.perf_counter()
    assert await run_batch(range(count)) == list(range(1, count + 1))
    return time.perf_counter() - began


async def time_chats(say: Callable[[str, int], Awaitable[object]], count: int) -> float:
    """Return the time of `count` chats, after one that is not timed. Each user waits for the reply to each message.

    `say(chat, number)` sends a message, and returns the chat's history. The reply to a number is its successor.
    """

    async def chat(name: str) -> None:
        for number in range(TURNS):
            assert await say(name, number) == list(range(1, number + 2))

    await chat("first")
    began = time.perf_counter()
    await asyncio.gather(*(chat(f"user-{number}") for number in range(count)))
    return time.perf_counter() - began


def main(*workloads: Callable[..., Awaitable[float]]) -> None:
    """Run the workload that the command line names, and write its time to `RESULT_FILE`."""
    if os.getppid() != 1 or Path.home() != Path.cwd():
        sys.exit("run `python -m benchmarks durable_engines`, which keeps these programs off the network")

    async def measure() -> None:
        workload = next(one for one in workloads if one.__name__ == sys.argv[1])
        seconds = await workload(*map(int, sys.argv[2:]))
        Path(RESULT_FILE).write_text(str(seconds))  # noqa: ASYNC240  the measurement is over
        os._exit(0)  # the end of the namespace stops the servers and workers

    asyncio.run(measure())
