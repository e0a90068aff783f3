"""The CPU time that a worker spends on hashing what its steps capture, beside pickling it. No node is involved."""

from __future__ import annotations

import pickle
import time
import timeit
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

from benchmarks.report import Figure, milliseconds
from zenmesh.agent import Task
from zenmesh.testing import run_worker

ROWS, STEPS, ROUNDS = 5_000, 20, 10
AIM_S = 0.005  # for each step


@dataclass
class Customer:
    """A row."""

    id: int
    name: str
    email: str
    balance: float
    is_active: bool


def run() -> Iterator[Figure]:
    empty = _time_step(0, dict)
    yield Figure(name="a step that captures no rows", value=milliseconds(empty))
    for name, create, limit in ("dictionaries", dict, 2.2), ("dataclasses", Customer, 1.2):
        extra = _time_step(ROWS, create) - empty
        dump = partial(pickle.dumps, _create_rows(ROWS, create))
        pickling = min(timeit.repeat(dump, timer=time.process_time, repeat=ROUNDS, number=STEPS)) / STEPS
        yield Figure(
            name=f"more for a step that captures {ROWS:,} {name}",
            value=milliseconds(extra),
            ratio=extra / pickling,
            aim=milliseconds(AIM_S),
            limit=limit,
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
