"""The workloads on two zenmesh nodes. The clock starts when the worker is lent."""

from __future__ import annotations

import time
from pathlib import Path

import zenmesh
from benchmarks.engines import SLEEP_S, STEPS, TASKS_PER_SLOT, main, time_steps

WAITING = f"""
import asyncio
import pydantic_ai

async def work(task):
    await asyncio.sleep({SLEEP_S})
    return task.input
"""
STEPPING = f"""
async def add_one(number):
    return number + 1

async def work(task):
    number = task.input
    for step in range({STEPS}):
        number = await task.step_async(str(step), add_one, number)
    return number
"""


async def start(source: str) -> tuple[zenmesh.AsyncClient, ...]:
    Path("worker.py").write_text(source)  # noqa: ASYNC240  nothing else is running yet
    federation = await zenmesh.LocalFederation("lender", "borrower", directory="nodes").__aenter__()
    return federation.nodes


async def waiting(slots: int) -> float:
    lender, borrower = await start(WAITING)
    inputs, began = list(range(TASKS_PER_SLOT * slots)), time.perf_counter()
    await lender.lend("work", "worker:work", concurrency=slots)
    assert [result async for result in borrower.map("work", inputs)] == inputs
    return time.perf_counter() - began


async def steps() -> float:
    lender, borrower = await start(STEPPING)
    await lender.lend("work", "worker:work")

    async def run_task(number: int) -> object:
        return await (await borrower.submit("work", number)).result()

    return await time_steps(run_task)


if __name__ == "__main__":
    main(waiting, steps)
