"""The workloads on two zenmesh nodes, or three for a batch. The clock starts when the worker is lent."""

from __future__ import annotations

import time
from pathlib import Path

import zenmesh
from benchmarks.engines import BATCH_SLOTS, SLEEP_S, STEPS, TASKS_PER_SLOT, main, time_batch, time_chats, time_steps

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
REPLAYING = """
import asyncio, time

async def check(number):
    if number % 10 == 0:
        raise LookupError(number)

async def work(task):
    async def step(number):
        try:
            await task.step_async(str(number), check, number)
        except LookupError:
            pass

    began, (count, at_once) = time.perf_counter(), task.input
    for first in range(0, count, at_once):
        await asyncio.gather(*map(step, range(first, first + at_once)))
    seconds = time.perf_counter() - began
    await task.sleep_async(3, name="suspension")
    return seconds
"""
CHATTING = """
async def add_one(number):
    return number + 1

async def work(task):
    task.session.state = [*(task.session.state or []), await task.step_async("reply", add_one, task.input)]
    return task.session.state
"""
ADDING = """
async def work(task):
    return task.input + 1
"""


async def start(source: str, *others: str) -> tuple[zenmesh.AsyncClient, ...]:
    Path("worker.py").write_text(source)  # noqa: ASYNC240  nothing else is running yet
    federation = await zenmesh.LocalFederation("lender", "borrower", *others, directory="nodes").__aenter__()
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


async def replay(count: int, at_once: int) -> float:
    """Return the time of a task's second attempt. A tenth of its steps have raised an exception."""
    lender, borrower = await start(REPLAYING)
    await lender.lend("work", "worker:work")
    return await (await borrower.submit("work", [count, at_once])).result(result_type=float)


async def batch(count: int, shared: bool = False) -> float:
    lender, *others = await start(ADDING, "third")
    await lender.lend("work", "worker:work", concurrency=BATCH_SLOTS)
    borrower = others[0]
    if shared:  # submit on a machine that has to forward its calls, as most do
        await (await borrower.submit("work", 0, shared=True)).result()
        borrower = others[(await borrower.status())["shared_tasks"]["leader"] == "borrower"]

    async def run_batch(inputs: range) -> list[int]:
        return [result async for result in borrower.map("work", inputs, shared=shared)]

    return await time_batch(run_batch, count)


async def shared_batch(count: int) -> float:
    return await batch(count, shared=True)


async def chats(count: int) -> float:
    lender, borrower = await start(CHATTING)
    await lender.lend("work", "worker:work", concurrency=BATCH_SLOTS)

    async def say(chat: str, number: int) -> object:
        return await (await borrower.submit("work", number, session=chat, key=f"{chat}/{number}")).result()

    return await time_chats(say, count)


if __name__ == "__main__":
    main(waiting, steps, replay, batch, shared_batch, chats)
