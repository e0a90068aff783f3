"""The time of short commands, beside an interpreter that only imports their dependencies."""

from __future__ import annotations

import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator

from benchmarks.report import Figure, milliseconds
from tests.support.processes import ZENMESH, zenmesh

TURNS = 11
AIM = 2.0
CONNECT = "import sys, zenmesh; zenmesh.connect(sys.argv[1])"
IMPORTS = [sys.executable, "-c", "import typer, rich"]


def run() -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as home:
        zenmesh("init", "--swarm", "alpha", "--project", "demo", "--home", home)
        commands = {  # with the exit code, and the limit
            "zenmesh version": ([*ZENMESH, "version"], 0, 4),
            "zenmesh status, without a node": ([*ZENMESH, "status", "--home", home], 3, 4),
            "import zenmesh and connect, with the interpreter": ([sys.executable, "-c", CONNECT, home], 0, 2),
        }
        took: dict[str, list[float]] = {name: [] for name in ("", *commands)}
        for _ in range(TURNS):  # in turn, so that what else runs here slows down all of them
            for name, (command, code, _) in {"": (IMPORTS, 0, 0), **commands}.items():
                start = time.perf_counter()
                ran = subprocess.run(command, capture_output=True)
                took[name].append(time.perf_counter() - start)
                assert ran.returncode == code, ran
    base = statistics.median(took.pop(""))
    for name, times in took.items():
        ours = statistics.median(times)
        yield Figure(
            name=name, value=milliseconds(ours), ratio=ours / base, aim=f"{AIM:g} ×", limit=commands[name][2]
        )
