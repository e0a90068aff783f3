"""The time from `task.write` to a reader on another node, for up to a hundred tasks that share a process."""

from __future__ import annotations

import asyncio
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from unittest.mock import patch

import zenmesh
from benchmarks.report import Figure, milliseconds, percentile
from tests.support.surroundings import ROOT

PATIENCE_S = 300
CASES = ((1, 500, 50), (10, 500, 50), (100, 200, 20))  # tasks, tokens per task, tokens per second and task
WORKER = """
import asyncio, random, time
from zenmesh.agent import agent

@agent(concurrency=100)
async def write(task):
    count, rate = task.input
    await asyncio.sleep(2)  # until all tasks have started
    for number in range(count):
        await asyncio.sleep(random.uniform(0.5, 1.5) / rate)
        task.write([number, time.time()])
"""


def run() -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as project, zenmesh.LocalFederation("alpha", "beta") as federation:
        Path(project, "tokens.py").write_text(WORKER)
        # Without the repository on the path, the worker's release contains only its own module.
        with patch.object(sys, "path", [project, *(one for one in sys.path if Path(one).resolve() != ROOT)]):
            federation["beta"].lend("tokens", worker="tokens:write")
        for tasks, count, rate in CASES:
            took = asyncio.run(_delays(federation.directory / "alpha", tasks, count, rate))
            name = f"write to reader, {tasks} × {rate} tokens a second"
            yield Figure(name=f"{name}, p50", value=milliseconds(median(took)))
            yield Figure(name=f"{name}, p99", value=milliseconds(percentile(took, 0.99)), aim="< 50 ms")


async def _delays(home: Path, tasks: int, count: int, rate: int) -> list[float]:
    async def read(node: zenmesh.AsyncClient) -> list[float]:
        task = await node.submit("tokens", [count, rate])
        received = [(number, time.time() - written) async for number, written in task.stream(PATIENCE_S)]
        assert [number for number, _ in received] == list(range(count)), "the stream is incomplete"
        return [delay for _, delay in received]

    async with zenmesh.AsyncClient(home) as node:
        return [delay for delays in await asyncio.gather(*(read(node) for _ in range(tasks))) for delay in delays]
