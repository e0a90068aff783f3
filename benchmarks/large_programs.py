"""The CPU time of lending a Python agent, and of reloading it after an edit, in a small and in a large program.

The time covers the command, the node and the workers.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil

import zenmesh
from benchmarks.report import Figure, lacks, left_out
from tests.support.processes import ZENMESH

SMALL, LARGE = 10, 2000  # modules of 500 lines, which the agent does not import
LIMIT = 3.0  # for the large program's time over the small one's


def run() -> Iterator[Figure]:
    if why := lacks("bwrap", "bubblewrap"):
        yield left_out("large programs", why)
        return
    small = _time_commands(SMALL, "shop")
    for kind, package in {"files": "shop", "top-level modules": ""}.items():
        for command, cost in _time_commands(LARGE, package).items():
            yield Figure(
                name=f"zenmesh {command}, {LARGE:,} {kind} beside {SMALL}",
                value=f"{cost:.2f} s / {small[command]:.2f} s",
                ratio=cost / small[command],
                limit=LIMIT,
            )


def _time_commands(files: int, package: str) -> dict[str, float]:
    with tempfile.TemporaryDirectory() as name, zenmesh.LocalFederation("a", directory=Path(name, "nodes")):
        (directory := (program := Path(name, "program")) / package).mkdir(parents=True)
        if package:
            (directory / "__init__.py").touch()
        for number in range(files):
            (directory / f"module_{number}.py").write_text(f"value = {number}\n" * 500)
        costs = {}
        for command, arguments in {"lend": ("work", "--", "agent:work"), "reload": ()}.items():
            (program / "agent.py").write_text(f"def work(task):\n    return {command!r}\n")
            words, before = [*ZENMESH, command, "--home", f"{name}/nodes/a", *arguments], _read_cpu_time()
            subprocess.run(words, cwd=program, stdout=subprocess.DEVNULL, check=True)
            costs[command] = _read_cpu_time() - before
        return costs


def _read_cpu_time() -> float:
    """Return the CPU time of this process's descendants, including those that have exited."""
    total = sum(os.times()[2:4])
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            total += sum(process.cpu_times()[:4])
    return total
