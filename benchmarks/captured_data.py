"""The CPU time that a worker spends on hashing what its steps capture. No node is involved.

The baseline is `json.dumps` of the same rows, as dictionaries.
"""

from __future__ import annotations

import json
import time
import timeit
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from benchmarks.report import Figure, milliseconds
from zenmesh.agent import Task
from zenmesh.testing import run_worker

ROWS, STEPS, ROUNDS = 5_000, 20, 10
AIM_S = 0.005  # for each step
LIMIT = 1.0


@dataclass
class Customer:
    """A row."""

    id: int
    name: str
    email: str
    balance: float
    is_active: bool


def run() -> Iterator[Figure]:
    empty, rows = _time_step(0, dict), _create_rows(ROWS, dict)
    yield Figure(name="a step that captures no rows", value=milliseconds(empty))
    for name, create in ("dictionaries", dict), ("dataclasses", Customer):
        extra = _time_step(ROWS, create) - empty
        baseline = min(timeit.repeat(lambda: json.dumps(rows), timer=time.process_time, repeat=ROUNDS, number=STEPS))
        yield Figure(
            name=f"more for a step that captures {ROWS:,} {name}",
            value=milliseconds(extra),
            ratio=extra / (baseline / STEPS),
            aim=milliseconds(AIM_S),
            limit=LIMIT,
        )


def _create_rows(count: int, create: Callable[..., object]) -> list[object]:
    return [
        create(id=number, name=f"Customer {number}", email=f"{number}@shop.test", balance=1.5, is_active=True)
        for number in range(count)
    ]


def _time_step(count: int, create: Callable[..., object]) -> float:
    """Return the least CPU time for one step in any round."""

    def worker(task: Task) -> float:
        rows = _create_rows(count, create)
        began = time.process_time()
        for number in range(STEPS):
            task.step(f"count {number}", lambda: len(rows))
        return (time.process_time() - began) / STEPS

    return float(min(run_worker(worker).result for _ in range(ROUNDS)))
