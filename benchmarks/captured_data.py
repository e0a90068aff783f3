"""The CPU time that a worker spends on hashing what its steps capture. No node is involved."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from benchmarks.report import Figure, milliseconds
from zenmesh.agent import Task
from zenmesh.testing import run_worker

ROWS, STEPS, ROUNDS = 5_000, 20, 10
MAX_EXTRA_S = 0.005  # for each step


@dataclass
class Customer:
    """A row."""

    id: int
    name: str
    email: str
    balance: float
    is_active: bool


def run() -> Iterator[Figure]:
    baseline = _time_step(0, dict)
    yield Figure(name="a step that captures no rows", value=milliseconds(baseline))
    for name, create in ("dictionaries", dict), ("dataclasses", Customer):
        extra = _time_step(ROWS, create) - baseline
        yield Figure(
            name=f"more for a step that captures {ROWS:,} {name}",
            value=milliseconds(extra),
            aim=milliseconds(MAX_EXTRA_S),
            broken="over its aim" if extra > MAX_EXTRA_S else "",
        )


def _time_step(count: int, create: Callable[..., object]) -> float:
    """Return the least CPU time for one step in any round."""

    def worker(task: Task) -> float:
        rows = [
            create(id=number, name=f"Customer {number}", email=f"{number}@shop.test", balance=1.5, is_active=True)
            for number in range(count)
        ]
        began = time.process_time()
        for number in range(STEPS):
            task.step(f"count {number}", lambda: len(rows))
        return (time.process_time() - began) / STEPS

    return float(min(run_worker(worker).result for _ in range(ROUNDS)))
