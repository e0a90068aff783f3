"""The time of short commands, beside an interpreter that only imports their dependencies."""

from __future__ import annotations

import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator

from benchmarks.report import Figure, milliseconds
from tests.support.processes import ZENMESH

TURNS = 15
AIM = 2.0
CONNECT = "import sys, zenmesh; zenmesh.connect(sys.argv[1])"
IMPORTS = [sys.executable, "-c", "import typer, rich"]


def run() -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as home:
        commands = {
            "zenmesh version": [*ZENMESH, "version"],
            "zenmesh status, without a node": [*ZENMESH, "status", "--home", home],
            "import zenmesh and connect, with the interpreter": [sys.executable, "-c", CONNECT, home],
        }
        took: dict[str, list[float]] = {name: [] for name in ("", *commands)}
        for _ in range(TURNS):  # in turn, so that what else runs here slows down all of them
            for name, command in {"": IMPORTS, **commands}.items():
                start = time.perf_counter()
                subprocess.run(command, capture_output=True)
                took[name].append(time.perf_counter() - start)
    base = statistics.median(took.pop(""))
    for name, times in took.items():
        ours = statistics.median(times)
        yield Figure(name=name, value=milliseconds(ours), ratio=ours / base, aim=f"{AIM:g} ×", limit=4)
