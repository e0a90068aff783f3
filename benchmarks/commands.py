"""The run time of short commands, compared with an interpreter that only imports their dependencies."""

from __future__ import annotations

import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.report import Figure, left_out, milliseconds
from lending.sandbox.sandbox import find_sandbox
from tests.support import small_acp_agent
from tests.support.coding import repository, typed
from tests.support.processes import ZENMESH, Federation, zenmesh
from tests.support.terminal import Terminal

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
        for _ in range(TURNS):  # interleaved, so that background load affects all of them equally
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
    yield _chat()


def _chat() -> Figure:
    name = "zenmesh chat, until its prompt"
    if why := find_sandbox().problem:
        return left_out(name, why)
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        (home,), repo = federation.form("alpha"), repository(Path(directory, "repo"), {"README": ""})
        typed(home, "lend", "small", "--mode", "acp", "--", sys.executable, small_acp_agent.__file__)
        ours, base = [], []
        for _ in range(TURNS):
            start = time.perf_counter()
            subprocess.run(IMPORTS, check=True)
            base.append((between := time.perf_counter()) - start)
            with Terminal(home, repo, "chat") as chat:
                chat.wait_until(lambda: "›".encode() in chat.raw, "its prompt")
                ours.append(time.perf_counter() - between)
                chat.shows("small at alpha")
    took = statistics.median(ours)
    return Figure(name=name, value=milliseconds(took), ratio=took / statistics.median(base), aim="0.5 s", limit=5)
