"""The memory of three real nodes under a steady load of tasks, writes and moves.

    ZENMESH_LONG_RUN_S=3600 python -m benchmarks long_run

A round starts every five seconds, or later if the last one is not over. Growth counts from before the first round, so
it includes every cache that fills. Writes reuse their keys: the data that the nodes must hold stays the same.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import zenmesh
from benchmarks.lending import ECHO
from benchmarks.moves import AGENT, move
from benchmarks.report import Figure
from tests.support.processes import Federation, Home

DURATION_S = float(os.environ.get("ZENMESH_LONG_RUN_S", "120"))
ROUND_S = 5.0
BATCH, SINGLES, WRITES = 90, 10, 30  # in each round, beside one move
MOVED_BYTES = 100_000
MAX_GROWTH = 10_000_000
REPORTS = 12
PATIENCE_S = 120.0
ROLES = ("the borrower", "one lender", "the other lender")


def run(duration_s: float = DURATION_S) -> Iterator[Figure]:
    """All figures of this module."""
    yield Figure(name=f"tasks, writes, moves every {ROUND_S:g} s", value=f"{BATCH + SINGLES}, {WRITES}, 1")
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        homes = _form(federation)
        done: Counter[str] = Counter()
        first = last = _resident(homes)
        began = time.monotonic()
        for report in range(1, REPORTS + 1):
            while (start := time.monotonic()) < began + duration_s * report / REPORTS:
                yield from _round(homes, done)
                time.sleep(max(0, start + ROUND_S - time.monotonic()))
            last = _resident(homes)
            yield Figure(
                name=f"after {time.monotonic() - began:.0f} s and {done['tasks']:,} tasks",
                value=", ".join(f"{size / 1e6:.1f}" for size in last) + " MB",
            )
    yield Figure(
        name=f"tasks, writes, moves in {duration_s:.0f} s",
        value=f"{done['tasks']:,}, {done['writes']:,}, {done['moves']:,}",
        broken="OVER A TENTH OF THE ROUNDS FAILED" if 10 * done["failures"] > done["rounds"] else "",
    )
    for role, before, after in zip(ROLES, first, last, strict=True):
        yield Figure(
            name=f"anonymous memory of {role}",
            value=f"{before / 1e6:.1f} to {after / 1e6:.1f} MB",
            ratio=after / before,
            aim="grows < 10 MB",
            broken="GREW OVER 10 MB" if after - before > MAX_GROWTH else "",
        )


def _form(federation: Federation) -> list[Home]:
    worker = {"type": "worker", "mode": "lines", "command": [sys.executable, "-c", AGENT, "0.01", str(MOVED_BYTES)]}
    homes = federation.form("alpha", "beta", "gamma", agents=dict.fromkeys(("beta", "gamma"), worker))
    for lender in homes[1:]:
        lender.lend(type="echo", mode="lines", command=[sys.executable, "-c", ECHO, "0"]).cli("reload")
    homes[0].wait_until(lambda _: len(homes[0].call("agents")["offers"]) == 4, "agents are offered", PATIENCE_S)
    return homes


def _resident(homes: list[Home]) -> list[int]:
    """The anonymous memory of each node. Pages of its libraries do not count: the kernel drops unused ones, and that
    would hide growth. Fails if a node has ended."""
    pids = [home.wait_until(bool, "an answer", PATIENCE_S)["pid"] for home in homes]
    return [1024 * int(Path(f"/proc/{pid}/status").read_text().partition("RssAnon:")[2].split()[0]) for pid in pids]


def _round(homes: list[Home], done: Counter[str]) -> Iterator[Figure]:
    """Count what was done. On a busy machine a step may time out: report that, and go on."""
    done["rounds"] += 1
    for name, step in (("tasks", _tasks), ("writes", _writes), ("moves", _moves)):
        try:
            done[name] += step(homes)
        except (AssertionError, OSError, zenmesh.ZenmeshError) as error:
            done["failures"] += 1
            yield Figure(name=f"{name} of round {done['rounds']} failed", value=repr(error)[:200])
            return


def _tasks(homes: list[Home]) -> int:
    with zenmesh.connect(homes[0].directory) as node:
        results = [*node.map("echo", range(BATCH)), *(node.submit("echo", n).result() for n in range(SINGLES))]
    if results != [*range(BATCH), *range(SINGLES)]:
        raise RuntimeError(f"wrong results: {results}")
    return len(results)


def _writes(homes: list[Home]) -> int:
    for number in range(WRITES):
        homes[number % len(homes)].put(f"note/{number}", os.urandom(100).hex())
    return WRITES


def _moves(homes: list[Home]) -> int:
    borrower, *lenders = homes
    for state in ("QUEUED", "RUNNING"):  # the task of a move that failed would hold its agent for ever
        for task in borrower.call("task/list", {"type": "worker", "state": state})["tasks"]:
            borrower.call("task/cancel", {"task": task["id"]})
    move(borrower, lenders)
    return 1
