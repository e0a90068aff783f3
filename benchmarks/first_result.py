"""The time from starting a program to its first task's result, on three local nodes, compared with Dask and Ray.

Each program starts a cluster, and runs one task that returns its input. zenmesh creates three homes and their
federation, and runs the task on another swarm's agent. Dask starts three worker processes, and Ray one node with
three CPUs. The programs take turns, and the median round counts. An extra first round compiles their bytecode.

The CPU time is that of all processes until the result. Unlike the elapsed time, it hardly depends on other load.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

from benchmarks.other_queues import FIRST_RESULT
from benchmarks.report import Figure, lacks, left_out
from benchmarks.task_queues import PATIENCE_S, PINS, isolated
from tests.support import pypi

ROUNDS = 5
LIMITS = {"Ray": 1.0, "Dask": 3.0}
AIMS = {"Ray": "under 1 ×", "Dask": "1 ×"}


def run(rounds: int = ROUNDS) -> Iterator[Figure]:
    if why := lacks("bwrap", "bubblewrap"):
        yield left_out("from nothing to the first result", why)
        return
    pythons = {"zenmesh": Path(sys.executable), "Ray": pypi.ray(), "Dask": pypi.installed("task-queues", *PINS)}
    measured = [{name: _measure(python, name) for name, python in pythons.items()} for _ in range(1 + rounds)][1:]
    for name, limit in LIMITS.items():
        ours, theirs = (median(one[which][0] for one in measured) for which in ("zenmesh", name))
        yield Figure(
            name=f"from nothing to the first result, beside {name}",
            value=f"{ours:.1f} s / {theirs:.1f} s",
            ratio=ours / theirs,
            aim=AIMS[name],
            limit=limit,
        )
        ours, theirs = (median(one[which][1] for one in measured) for which in ("zenmesh", name))
        yield Figure(name="its CPU time", value=f"{ours:.1f} s / {theirs:.1f} s", ratio=ours / theirs)


def _measure(python: Path, name: str) -> tuple[float, float]:
    """Return the elapsed seconds and the CPU seconds until the first result."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "workers.py").write_text("def echo(task): return task.input\n")
        command, began = isolated(python, Path(directory), name, FIRST_RESULT), time.time()
        ran = subprocess.run(
            command, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=PATIENCE_S
        )
        if ran.returncode:
            raise RuntimeError(f"{name} failed\n{ran.stdout}{ran.stderr}")
        ended, ticks = map(float, Path(directory, FIRST_RESULT).read_text().split())
        return ended - began, ticks / os.sysconf("SC_CLK_TCK")
