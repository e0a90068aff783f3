"""Compares a node with many finished tasks to the same node with 1,000: memory, startup, submit and list times.

All tasks really run, as batches on two agents of another swarm. That also measures the throughput of `map`. A search
that matches nothing is the slowest kind, because it reads a whole index.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from statistics import median
from uuid import uuid4

import zenmesh
from benchmarks.lending import echo_pool
from benchmarks.report import Figure, milliseconds
from tests.support.processes import Federation, Home

FEW, MANY = 1_000, 100_000
STEP = 3_000
MAX_RATIO = 1.5
MAX_RSS = 100_000_000
MAX_SEARCH_S = 0.1


def run(most: int = MANY) -> Iterator[Figure]:
    pool = echo_pool(2)
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        home, _ = federation.form("alpha", "beta", agents={"beta": pool})
        _map(home, FEW)
        base = _costs(home)
        many, start = FEW, time.perf_counter()
        while many < most:
            _map(home, STEP)
            many += STEP
        rate = (many - FEW) / (time.perf_counter() - start)
        yield Figure(name="tasks a second by map, two agents", value=f"{rate:.0f}", aim="650")
        yield _memory(home, f"memory after {many:,} tasks")
        for name, took in _costs(home).items():
            ratio = took / base[name]
            yield Figure(
                name=f"{name}, {many:,} ended tasks",
                value=milliseconds(took),
                ratio=ratio,
                aim=f"{MAX_RATIO} × that with {FEW:,}",
                limit=2,
            )
        yield _memory(home, "memory after a restart")
        yield from _searches(home, many)


def _map(home: Home, count: int) -> None:
    home.wait_until(lambda status: home.call("agents")["offers"], "agents are offered")
    with zenmesh.connect(home.directory) as node:
        assert list(node.map("echo", range(count))) == list(range(count))


def _costs(home: Home) -> dict[str, float]:
    address = home.addresses()[0].partition("/p2p/")[0]

    def restart() -> None:
        home.kill()
        home.run(listen=[address]).wait_until(lambda status: True, "it answers", 60)

    home.call("task/submit", {"type": "echo", "key": "ticket/1", "wait_s": 60})
    return {
        "a submit": _timed(200, lambda: home.call("task/submit", {"type": "echo", "key": uuid4().hex, "wait_s": 60})),
        "a page of 100": _timed(200, lambda: home.call("task/list", {"limit": 100})),
        "a lookup by key": _timed(200, lambda: home.call("task/find", {"key": "ticket/1"})),
        "a list of failures": _timed(200, lambda: home.call("task/list", {"unresolved": True, "limit": 100})),
        "a start after kill -9": _timed(5, restart),
    }


def _searches(home: Home, count: int) -> Iterator[Figure]:
    for name, field, value in ("key prefix", "key_prefix", "no/"), ("type", "type", "no"), ("time", "until_ms", 1):
        took = _timed(20, partial(home.call, "task/list", {"limit": 100, field: value}))
        yield Figure(
            name=f"a search by {name}, {count:,} ended tasks",
            value=milliseconds(took),
            aim="< 100 ms",
            broken="OVER 100 ms" * (took > MAX_SEARCH_S),
        )


def _timed(times: int, act: Callable[[], object]) -> float:
    samples = []
    for _ in range(times):
        start = time.perf_counter()
        act()
        samples.append(time.perf_counter() - start)
    return median(samples)


def _memory(home: Home, name: str) -> Figure:
    rss = home.status()["rss_bytes"]
    return Figure(name=name, value=f"{rss / 1e6:.0f} MB", aim="< 100 MB", broken="OVER 100 MB" * (rss > MAX_RSS))
