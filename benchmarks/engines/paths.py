"""The workloads of `benchmarks.engine_paths`, and the meter that measures their CPU time on either engine."""

from __future__ import annotations

import asyncio
import itertools
import os
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, NamedTuple, Protocol

import psutil

from benchmarks.engines import WARM_UP_TASKS
from benchmarks.engines.path_steps import create_messages

REPEATS = 30  # tasks in one measurement of a large value
REQUESTS = 1000  # tasks in one measurement of the HTTPS client
THREADS = 8
SUSPENSION_S = 2.5  # after this long, both engines have suspended a task that is waiting
_DELAYED_WRITES_S = 0.6
_IDLE_S = 2.0

Work = Coroutine[Any, Any, object]
Usage = dict[str, float]  # CPU seconds, by role


class Workload(NamedTuple):
    """One path through an engine. `title` has a place for the size."""

    title: str
    sizes: tuple[int, int]
    units: int = 0  # the CPU time is divided by this, or otherwise by the size


WORKLOADS = {
    "steps": Workload("{:,} steps, per step", (200, 1000)),
    "once": Workload("{:,} once-only steps, per step", (50, 200)),
    "loop": Workload("{:,} steps over a growing list, per step", (50, 200)),
    "resume": Workload("Resuming after {:,} steps, per step", (250, 1000)),
    "fanout": Workload("{:,} concurrent calls, per call", (50, 800)),
    "input": Workload("An input of {:,} kB", (100, 1000), REPEATS),
    "result": Workload("A step's result of {:,} kB", (100, 1000), REPEATS),
    "state": Workload("A session's state of {:,} kB, per turn", (100, 1000), REPEATS),
    "threads": Workload("{:,} tasks, blocking agent and client, per task", (100, 400)),
    "backlog": Workload("{:,} tasks in flight, per task", (200, 2000)),
    "https": Workload("HTTPS client, {:,} in flight, per task", (10, 100), REQUESTS),
}


class Engine(Protocol):
    """Runs tasks with an idempotency key. The worker's answer to `[kind, size]` is the size, or a list's length."""

    roles: dict[int, str]  # by process ID. Any other process counts as "worker"

    async def run(self, kind: str, value: object) -> object: ...

    async def run_remotely(self, number: int) -> object:
        """Run an empty task as a client on another machine would."""

    def run_blocking(self, number: int) -> object:
        """Run an empty task with a blocking client."""

    async def run_turn(self, session: str, kilobytes: int) -> object: ...

    async def suspend(self, steps: int) -> Work:
        """Run a task until it is suspended after `steps` steps. Return a coroutine that resumes and awaits it."""


async def measure_workloads(engine: Engine, rounds: int, numbers: tuple[int, ...]) -> dict[str, list[list[Usage]]]:
    """Return the usage per unit of each size and round. `numbers` are positions in `WORKLOADS`."""
    meter, sessions = Meter({**engine.roles, os.getpid(): "client"}), map(str, itertools.count())

    async def prepare(name: str, size: int) -> Work:
        match name:
            case "resume":
                return await engine.suspend(size)
            case "input":
                messages = create_messages(size)
                return _repeat(REPEATS, 1, lambda: engine.run(name, messages), len(messages))
            case "result":
                return _repeat(REPEATS, 1, lambda: engine.run(name, size), len(create_messages(size)))
            case "state":
                session = next(sessions)
                return _repeat(REPEATS, 1, lambda: engine.run_turn(session, size), size)
            case "threads":
                return asyncio.to_thread(_run_in_threads, engine, size)
            case "backlog":
                return _repeat(size, size, lambda: engine.run("empty", 1), 1)
            case "https":
                return _repeat(REQUESTS, size, lambda: engine.run_remotely(1), 1)
        return _repeat(1, 1, lambda: engine.run(name, size), size)

    results: dict[str, list[list[Usage]]] = {}
    await _repeat(WARM_UP_TASKS, 20, lambda: engine.run("steps", 1), 1)
    await meter.calibrate()
    for name in map(list(WORKLOADS).__getitem__, numbers):
        await (engine.run_remotely(1) if name == "https" else await prepare(name, 10))  # some parts start lazily
        workload, results[name] = WORKLOADS[name], []
        for size in workload.sizes:
            usages = [await meter.measure(await prepare(name, size)) for _ in range(rounds)]
            units = workload.units or size
            results[name].append([{role: used / units for role, used in usage.items()} for usage in usages])
    return results


async def _repeat(count: int, in_flight: int, run_task: Callable[[], Awaitable[object]], expected: object) -> None:
    async def run_client() -> None:
        for _ in range(count // in_flight):
            assert await run_task() == expected

    await asyncio.gather(*(run_client() for _ in range(in_flight)))


def _run_in_threads(engine: Engine, count: int) -> None:
    with ThreadPoolExecutor(THREADS) as pool:
        assert list(pool.map(engine.run_blocking, range(count))) == list(range(count))


class Meter:
    """Measures the CPU time of this process and its descendants, beyond what they use when idle."""

    def __init__(self, roles: dict[int, str]) -> None:
        self._roles = roles
        self._idle: Usage = {}  # per second

    async def calibrate(self) -> None:
        await asyncio.sleep(_IDLE_S)
        used = await self.measure(asyncio.sleep(_IDLE_S - _DELAYED_WRITES_S))
        self._idle = {role: seconds / _IDLE_S for role, seconds in used.items()}

    async def measure(self, work: Work) -> Usage:
        processes = psutil.Process().children(recursive=True)
        before, began = _read_clocks(processes), time.monotonic()
        await work
        await asyncio.sleep(_DELAYED_WRITES_S)
        after, elapsed = _read_clocks(processes), time.monotonic() - began
        after = _read_clocks(psutil.Process().children(recursive=True)) | after  # any that the work has started
        used = defaultdict[str, float](float)
        for pid, seconds in after.items():
            used[self._roles.get(pid, "worker")] += seconds - before.get(pid, 0)
        return {role: seconds - self._idle.get(role, 0) * elapsed for role, seconds in used.items()}


def _read_clocks(children: list[psutil.Process]) -> dict[int, float]:
    """Read each process's CPU clock, since psutil counts only ticks of 10 ms."""
    clocks = {os.getpid(): time.process_time()}
    for child in children:
        with suppress(OSError):  # it has exited
            clocks[child.pid] = time.clock_gettime(~child.pid << 3 | 2)  # Linux's `clock_getcpuclockid`
    return clocks
