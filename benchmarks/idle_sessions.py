"""The memory and CPU time of a borrower with 100,000 idle sessions and 10,000 sleeping tasks.

Every session has run a real turn, which has stored a state of 1 kB. Every sleeping task has started and is suspended.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psutil

import zenmesh
from benchmarks.report import Figure, over
from benchmarks.sessions import WORKER
from tests.support.processes import patiently

SESSIONS, SLEEPERS = 100_000, 10_000
MAX_MB, MAX_CPU_PERCENT = 200, 5
SLOTS, CLIENTS, STEP = 200, 8, 50  # each client submits STEP turns before it waits for them
SETTLE_S, IDLE_S, PATIENCE_S = 30, 60, 1200


def run(sessions: int = SESSIONS, sleepers: int = SLEEPERS) -> Iterator[Figure]:
    with zenmesh.LocalFederation("lender", "borrower") as mesh:
        mesh["lender"].lend("chat", [sys.executable, "-c", WORKER], mode="lines", concurrency=SLOTS)
        node, began = mesh["borrower"], time.perf_counter()

        def open_sessions(first: int) -> None:
            numbers = range(first, min(sessions, first + STEP))
            turns = [node.submit("chat", session=f"user/{number}") for number in numbers]
            assert all(turn.result(PATIENCE_S) == 1 for turn in turns)

        with ThreadPoolExecutor(CLIENTS) as clients:
            list(clients.map(open_sessions, range(0, sessions, STEP)))
        yield Figure(name="sessions opened a second", value=f"{sessions / (time.perf_counter() - began):.0f}")
        for number in range(sleepers):
            node.submit("chat", "sleep", key=f"sleeper/{number}")
        last = node.task(key=f"sleeper/{sleepers - 1}")
        assert any(last.refresh()["reason_code"] == "sleeping" for _ in patiently(PATIENCE_S, 1))
        assert any(_count_sleepers(node) == sleepers for _ in patiently(PATIENCE_S, 10))
        yield from _measure_idle(node, f"{sessions:,} sessions and {sleepers:,} sleeping tasks")
        assert node.submit("chat", session="user/0").result(PATIENCE_S) == 2, "the oldest state was lost"


def _count_sleepers(node: zenmesh.Client) -> int:
    return sum(task["reason_code"] == "sleeping" for task in node.tasks(state="QUEUED"))


def _measure_idle(node: zenmesh.Client, load: str) -> Iterator[Figure]:
    process = psutil.Process(node.status()["pid"])
    time.sleep(SETTLE_S)
    cpu, rss = process.cpu_percent(IDLE_S), process.memory_info().rss / 1e6
    yield Figure(
        name=f"memory with {load}", value=f"{rss:.0f} MB", aim=f"< {MAX_MB} MB", broken=over(rss, MAX_MB, "MB")
    )
    yield Figure(
        name="its CPU while idle",
        value=f"{cpu:.1f}%",
        aim=f"< {MAX_CPU_PERCENT}%",
        broken=over(cpu, MAX_CPU_PERCENT, "%"),
    )
