"""The memory of three real nodes over a long run of tasks, writes and moves.

    ZENMESH_LONG_RUN_S=3600 python -m benchmarks long_run

The first quarter of the run fills caches and queues. Growth counts from its end. Writes reuse their keys, so the
data that the nodes must hold stays the same.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

import zenmesh
from benchmarks.lending import ECHO
from benchmarks.moves import AGENT, move
from benchmarks.report import Figure
from tests.support.processes import Federation, Home

DURATION_S = float(os.environ.get("ZENMESH_LONG_RUN_S", "120"))
BATCH, SINGLES, WRITES = 200, 20, 30  # in each round, beside one move
MOVED_BYTES = 100_000
MAX_GROWTH = 10_000_000


def run(duration_s: float = DURATION_S) -> Iterator[Figure]:
    """All figures of this module."""
    worker = {"type": "worker", "mode": "lines", "command": [sys.executable, "-c", AGENT, "0.01", str(MOVED_BYTES)]}
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        homes = federation.form("alpha", "beta", "gamma", agents=dict.fromkeys(("beta", "gamma"), worker))
        for lender in homes[1:]:
            lender.lend(type="echo", mode="lines", command=[sys.executable, "-c", ECHO, "0"]).cli("reload")
        homes[0].wait_until(lambda _: len(homes[0].call("agents")["offers"]) == 4, "agents are offered")
        warm, later = _work(homes, duration_s / 4), _work(homes, duration_s * 3 / 4)
    rounds = len(later)
    done = f"{rounds * (BATCH + SINGLES):,}, {rounds * WRITES * len(homes):,}, {rounds:,}"
    yield Figure(name=f"tasks, writes, moves in {duration_s * 3 / 4:.0f} s", value=done)
    for home, role in zip(homes, ("the borrower", "one lender", "the other lender"), strict=True):
        first, last = (median(sample[home] for sample in samples[-3:]) for samples in (warm, later))
        yield Figure(
            name=f"memory of {role}",
            value=f"{first / 1e6:.1f} to {last / 1e6:.1f} MB",
            ratio=last / first,
            aim="grows < 10 MB",
            broken="GREW OVER 10 MB" if last - first > MAX_GROWTH else "",
        )


def _work(homes: list[Home], duration_s: float) -> list[dict[Home, int]]:
    """Run rounds for so long, and return the resident bytes of the nodes after each."""
    samples: list[dict[Home, int]] = []
    end = time.monotonic() + duration_s
    with zenmesh.connect(homes[0].directory) as node:
        while not samples or time.monotonic() < end:
            assert list(node.map("echo", range(BATCH))) == list(range(BATCH))
            for number in range(SINGLES):
                assert node.submit("echo", number).result() == number
            for home in homes:
                for number in range(WRITES):
                    home.put(f"note/{number}", os.urandom(100).hex())
            move(homes[0], homes[1:])
            samples.append({home: home.status()["rss_bytes"] for home in homes})
    return samples
