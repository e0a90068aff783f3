"""The workloads on zenmesh. The client and the worker are separate processes."""

from __future__ import annotations

import time
from functools import partial
from pathlib import Path
from typing import Any

import psutil

import zenmesh
from benchmarks.engines import IN_FLIGHT, STEPS, main, run_workloads, total_pss

SLEEP_S, TASKS_PER_SLOT = 2.0, 5

COMPARED = f"""
async def add_one(number):
    return number + 1

async def work(task):
    kind, number = task.input
    if kind == "empty":
        return number + 1
    if kind == "steps":
        for step in range({STEPS}):
            number = await task.step_async(str(step), add_one, number)
        return number
    task.session.state = [*(task.session.state or []), await task.step_async("reply", add_one, number)]
    return task.session.state
"""
WAITING = f"""
import asyncio
import pydantic_ai

async def work(task):
    await asyncio.sleep({SLEEP_S})
    return task.input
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


async def start(source: str, nodes: int) -> tuple[zenmesh.AsyncClient, ...]:
    Path("worker.py").write_text(source)  # noqa: ASYNC240  nothing else is running yet
    federation = await zenmesh.LocalFederation(*"abc"[:nodes], directory="nodes").__aenter__()
    return federation.nodes


async def start_compared(nodes: int) -> tuple[zenmesh.AsyncClient, dict[int, str]]:
    """Lend the worker on the first node. Return the client to submit with, and the roles of the nodes' processes.

    In a fleet, the client's node is neither the worker's nor the leader, so it has to forward its calls, as most do.
    """
    lender, *others = clients = await start(COMPARED, nodes)
    await lender.lend("work", "worker:work", concurrency=IN_FLIGHT)
    roles = {(await client.status())["pid"]: "node" for client in clients}
    if not others:
        return lender, roles
    await lender.run("work", ["empty", 0], shared=True)  # waits for a leader
    return others[(await lender.status())["shared_tasks"]["leader"] == "b"], roles


async def compared(nodes: int) -> dict[str, Any]:
    """A fleet runs shared tasks, which survive the loss of a node."""
    client, roles = await start_compared(nodes)

    async def call(kind: str, key: str, number: int, session: str | None = None) -> object:
        return await client.run("work", [kind, number], key=key, session=session, shared=nodes > 1)

    async def turn(session: str, number: int) -> object:
        return await call("turn", f"{session}/{number}", number, session)

    return await run_workloads(partial(call, "empty"), partial(call, "steps"), turn, roles)


async def batch(count: int, shared: int) -> float:
    """Return the time of `map` over `count` empty tasks in a fleet, after a first batch that is not timed."""
    client, _ = await start_compared(3)
    for size in (IN_FLIGHT, count):
        inputs, began = [["empty", number] for number in range(size)], time.perf_counter()
        assert [result async for result in client.map("work", inputs, shared=bool(shared))] == [*range(1, size + 1)]
    return time.perf_counter() - began


async def waiting(slots: int) -> dict[str, float]:
    """Run `TASKS_PER_SLOT` tasks per slot, which sleep as if waiting for a model. Starting the worker is timed."""
    lender, borrower = await start(WAITING, 2)
    inputs, began = list(range(TASKS_PER_SLOT * slots)), time.perf_counter()
    await lender.lend("work", "worker:work", concurrency=slots)
    assert [result async for result in borrower.map("work", inputs)] == inputs
    seconds, node = time.perf_counter() - began, psutil.Process((await lender.status())["pid"])
    return {"seconds": seconds, "lender_rss": node.memory_info().rss, "memory": total_pss()}


async def replay(count: int, at_once: int) -> float:
    """Return the time of a task's second attempt. A tenth of its steps have raised an exception."""
    lender, borrower = await start(REPLAYING, 2)
    await lender.lend("work", "worker:work")
    return await borrower.run("work", [count, at_once], result_type=float)


if __name__ == "__main__":
    main(compared, batch, waiting, replay)
