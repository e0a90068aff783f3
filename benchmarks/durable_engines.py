"""zenmesh beside Restate and DBOS on Postgres: latency, throughput, sessions and memory, on one node and on three.

Every task has an idempotency key, and is submitted and awaited on its own, as in a web server. Every engine syncs to
disk before it acknowledges. `benchmarks.engines` contains the workloads, and each engine's settings.

The engines run one at a time, because idle servers use CPU and share memory pages. They then run again in reverse
order, which evens out a drift in the machine's speed, and the mean counts. Memory is the total PSS of all processes,
including the client, after the last workload. Each ratio is zenmesh's time or memory over the peer's.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import mean
from typing import Any, NamedTuple

from benchmarks.engines import IN_FLIGHT, RESULT_FILE, STEPS, TURNS
from benchmarks.engines.on_dbos import find_postgres
from benchmarks.report import Figure, lacks, left_out, milliseconds
from tests.support import npm, pypi
from tests.support.loopback import loopback_only
from tests.support.surroundings import ROOT

PINS = "dbos==3.9.0", "restate-sdk==1.5.5", "hypercorn==0.18.0", "aiohttp==3.14.5"
RESTATE_SERVER = "@restatedev/restate-server@1.8.1"
PATIENCE_S = 600

# Limits for the ratio to Restate, by number of nodes.
LIMITS: dict[str, dict[int, float]] = {
    "empty": {1: 1.2, 3: 1.6},
    "steps": {1: 1.2, 3: 1.7},
    "rate": {1: 1.15, 3: 1.0},
    "sessions": {1: 1.6, 3: 1.4},
    "memory": {1: 0.6, 3: 0.6},
}


class Row(NamedTuple):
    """How to report one measurement. Each is a time or a size, so less is better."""

    title: str
    format: Callable[[float], str]
    aim: str  # for the ratio to Restate


class Setup(NamedTuple):
    """An engine and its number of nodes."""

    engine: str
    nodes: int

    def __str__(self) -> str:
        return self.engine if self.nodes == 1 else f"{self.engine}, {self.nodes} nodes"


ROWS = {
    "empty": Row("Empty task, p50", milliseconds, "1 ×"),
    "steps": Row(f"Task with {STEPS} steps, p50", milliseconds, "1 ×"),
    "rate": Row(f"Tasks/s, {IN_FLIGHT} in flight", lambda seconds: f"{1 / seconds:,.0f}", "0.5 ×, at most 0.67 ×"),
    "sessions": Row(f"{IN_FLIGHT} sessions of {TURNS} turns", "{:.1f} s".format, "0.67 ×, at most 0.91 ×"),
    "memory": Row("Memory", lambda size: f"{size / 1e6:,.0f} MB", "under 0.6 ×"),
}
SETUPS = Setup("DBOS", 1), Setup("zenmesh", 1), Setup("Restate", 1), Setup("zenmesh", 3), Setup("Restate", 3)


def run() -> Iterator[Figure]:
    if why := lacks("bwrap", "bubblewrap") or lacks_disk():
        yield left_out("beside Restate and DBOS", why)
        return
    missing = {"Restate": lacks("npm", "npm"), "DBOS": lacks_postgres()}
    yield from (left_out(f"beside {engine}", why) for engine, why in missing.items() if why)
    runs: dict[Setup, list[dict[str, Any]]] = {setup: [] for setup in SETUPS if not missing.get(setup.engine)}
    for setup in (*runs, *reversed(runs)):
        runs[setup].append(_run_setup(setup))
    for key, row in ROWS.items():
        means = {setup: mean(result[key] for result in results) for setup, results in runs.items()}
        for nodes, limit in LIMITS[key].items():
            yield from _compare(row, means, nodes, limit)
    for setup, results in runs.items():
        if setup.engine != "DBOS":  # whose client is also its worker
            used = {role: mean(result["cpu"][role] for result in results) for role in ("node", "client", "worker")}
            value = ", ".join(f"{role} {seconds * 1000:.2f} ms" for role, seconds in used.items())
            yield Figure(name=f"CPU per task with {IN_FLIGHT} in flight: {setup}", value=value)


def _compare(row: Row, means: dict[Setup, float], nodes: int, limit: float) -> Iterator[Figure]:
    """Compare zenmesh with each peer that has as many nodes, starting with the best."""
    peers = {setup.engine: value for setup, value in means.items() if setup.nodes == nodes}
    ours, name = peers.pop("zenmesh"), f"{row.title}, {nodes} node{'s' * (nodes > 1)}"
    if not peers:
        yield Figure(name=name, value=row.format(ours))
    for rank, peer in enumerate(sorted(peers, key=peers.__getitem__)):
        yield Figure(
            name=f"  and beside {peer}" if rank else f"{name}, beside {peer}",
            value=f"{row.format(ours)} / {row.format(peers[peer])}",
            ratio=ours / peers[peer],
            aim=row.aim if peer == "Restate" else "",
            limit=limit if peer == "Restate" else None,
        )


def _run_setup(setup: Setup) -> Any:
    if setup.engine == "zenmesh":
        return measure("zenmesh", "compared", setup.nodes)
    if setup.engine == "DBOS":
        return measure("dbos", "compared", python=peer_python())
    return measure("restate", "compared", setup.nodes, python=peer_python(), path=install_restate())


def install_restate() -> str:
    """Return the directory of Restate's server."""
    npm.install("restate", RESTATE_SERVER, any_node=True)
    # The package's own command is a Node.js wrapper, whose memory would count as Restate's.
    (server,) = (npm.CACHE / "restate").glob("node_modules/@restatedev/restate-server-*/bin/restate-server")
    return str(server.parent)


def lacks_disk() -> str:
    """Return why the temporary directory is unsuitable, or ""."""
    directory = tempfile.gettempdir()
    kind = subprocess.check_output(["stat", "--file-system", "--format=%T", directory], text=True).strip()
    return f"{directory} is in memory, so nothing would be synced (set TMPDIR)" if kind in ("tmpfs", "ramfs") else ""


def lacks_postgres() -> str:
    """Return installation advice, or "" if Postgres is installed."""
    return "" if find_postgres() else "Postgres is not installed (on Debian: apt install postgresql)"


def peer_python() -> Path:
    """Return a Python with DBOS and Restate's SDK."""
    return pypi.installed("durable-engines", *PINS)


def measure(engine: str, workload: str, *arguments: int, python: Path | None = None, path: str = "") -> Any:
    """Return the result of a workload of `benchmarks.engines.on_ENGINE`.

    It runs in a scratch directory, and in namespaces that have only loopback and that end all its processes.
    """
    command = [str(word) for word in (python or sys.executable, "-m", f"benchmarks.engines.on_{engine}", workload)]
    command += map(str, arguments)
    os.sync()  # otherwise its fsyncs would wait for the previous program's files
    with tempfile.TemporaryDirectory() as name, Path(name, "log").open("w") as log:
        variables = {"PYTHONPATH": str(ROOT), "TMPDIR": name}
        isolated = loopback_only(command, home=Path(name), path=path or os.environ["PATH"], environment=variables)
        subprocess.run(isolated, cwd=name, stdin=subprocess.DEVNULL, stdout=log, stderr=log, timeout=PATIENCE_S)
        if not (result := Path(name, RESULT_FILE)).exists():
            raise RuntimeError(f"{workload} on {engine} failed\n{Path(log.name).read_text()}")
        return json.loads(result.read_text())
