"""What waits and watches cost a real node, and the threads and descriptors that they need in one `AsyncClient`.

Each figure is the node's CPU time for ten times as many waits, watches or keys, relative to the smaller number in the
same run. A linear cost gives a ratio of about 10. The client runs under the limits of a small container.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import resource
import tempfile
import threading
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import aclosing
from pathlib import Path
from typing import NamedTuple

import psutil

import zenmesh
from benchmarks.report import Figure, over
from tests.support.processes import Federation

FACTOR, MAX_RATIO, MAX_THREADS = 10, 15, 19
ADDRESS_SPACE, DESCRIPTORS = 2 << 30, 1024
HOLD_S = 5  # how long the waits stay open, which is when polling would cost CPU time
VALUE = "x" * 700  # 4,000 of these need several pages, and fit in a swarm's quota


class Usage(NamedTuple):
    """The node's CPU time, and the client's threads and descriptors while it waited."""

    cpu_s: float
    threads: int = 0
    descriptors: int = 0


Workload = Callable[[zenmesh.AsyncClient, int], Awaitable[Usage]]


def run() -> Iterator[Figure]:
    workloads = {
        "waits for tasks": (_waits, 100),
        "watches of one key": (_watches, 100),
        "watched keys": (_keys, 400),
    }
    for name, (workload, count) in workloads.items():
        with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
            home = federation.home("alpha").init().lend(type="sleeper", command=["sleep", "3600"])
            home.create_federation()
            home.run().wait_ready()
            with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
                few, many = process.submit(_measure, home.directory, workload, count).result()
        yield Figure(
            name=f"the node's CPU for {count * FACTOR:,} {name}",
            value=f"{many.cpu_s:.2f} s ({count}: {few.cpu_s:.2f} s)",
            ratio=many.cpu_s / few.cpu_s,
            limit=MAX_RATIO,
        )
        if many.threads:
            yield Figure(
                name="the client's threads and descriptors",
                value=f"{many.threads} and {many.descriptors}",
                broken=over(many.threads, MAX_THREADS, "threads"),
            )


def _measure(home: Path, workload: Workload, count: int) -> tuple[Usage, Usage]:
    async def main() -> tuple[Usage, Usage]:
        async with zenmesh.AsyncClient(home) as node:
            await workload(node, count // FACTOR)  # the first requests fill the node's caches
            return await workload(node, count), await workload(node, count * FACTOR)

    resource.setrlimit(resource.RLIMIT_AS, (ADDRESS_SPACE, ADDRESS_SPACE))
    resource.setrlimit(resource.RLIMIT_NOFILE, (DESCRIPTORS, DESCRIPTORS))
    return asyncio.run(main())


async def _cpu_s(node: zenmesh.AsyncClient) -> float:
    return float((await node.status())["cpu_s"])


async def _hold() -> tuple[int, int]:
    await asyncio.sleep(HOLD_S)
    return threading.active_count(), psutil.Process().num_fds()


async def _waits(node: zenmesh.AsyncClient, count: int) -> Usage:
    """Wait for queued tasks, which are then cancelled."""
    tasks = await asyncio.gather(*(node.submit("sleeper", number) for number in range(count)))
    start_s = await _cpu_s(node)
    waits = asyncio.gather(*(task.wait() for task in tasks))
    held = await _hold()
    await asyncio.gather(*(node.call("task/cancel", {"task": task.id}) for task in reversed(tasks)))
    assert [info["state"] for info in await waits] == ["CANCELLED"] * count
    return Usage(await _cpu_s(node) - start_s, *held)


async def _watches(node: zenmesh.AsyncClient, count: int) -> Usage:
    """Watch each key separately. The keys are then written one by one."""
    keys, start_s = [f"{count}/{number}" for number in range(count)], await _cpu_s(node)
    watches = asyncio.gather(*(anext(node.memory.watch(key)) for key in keys))
    held = await _hold()
    for key in keys:
        await node.memory.put(key, key)
    assert await watches == keys
    return Usage(await _cpu_s(node) - start_s, *held)


async def _keys(node: zenmesh.AsyncClient, count: int) -> Usage:
    """Start a watch on a prefix whose keys exist. It is repeated, because the CPU clock ticks only every 10 ms."""
    await asyncio.gather(*(node.memory.put(f"{count}/{number}", VALUE) for number in range(count)))
    start_s = await _cpu_s(node)
    for _ in range(FACTOR):
        async with aclosing(node.memory.watch(prefix=f"{count}/")) as watch:
            await anext(watch)  # a watch fetches every value before it yields the first
    return Usage((await _cpu_s(node) - start_s) / FACTOR)
