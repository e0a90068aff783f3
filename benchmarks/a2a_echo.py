"""The latency and rate of an echo agent behind `zenmesh a2a`, beside the A2A SDK's own server with its SQLite store.

Both serve blocking JSON-RPC requests, and store each task on disk. The SDK's agent runs inside its server, whereas
zenmesh has a server, a node and a worker process. Each ratio is zenmesh's figure over the SDK's.
"""

from __future__ import annotations

import json
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from statistics import median

from benchmarks.engines import RESULT_FILE
from benchmarks.engines.on_a2a import CLIENTS
from benchmarks.report import Figure, lacks, left_out, milliseconds, percentile
from tests.support import pypi
from tests.support.loopback import loopback_only

PINS = "sqlalchemy==2.1.10", "aiosqlite==0.22.1", "uvicorn==0.58.0"
PATIENCE_S = 900


def run() -> Iterator[Figure]:
    if why := lacks("bwrap", "bubblewrap"):
        yield left_out("beside the A2A SDK's server", why)
        return
    command: list[str | Path] = [pypi.installed("a2a-sqlite", *PINS), "-m", "benchmarks.engines.on_a2a"]
    with tempfile.TemporaryDirectory() as name:
        variables = {"PYTHONPATH": str(Path(__file__).parents[1]), "TMPDIR": name}
        isolated = loopback_only(command, home=Path(name), environment=variables)
        subprocess.run(isolated, cwd=name, check=True, timeout=PATIENCE_S)
        results = json.loads(Path(name, RESULT_FILE).read_text())
    for label, share in ("median", 0.5), ("99th percentile", 0.99):
        ours, theirs = (percentile(results[server]["seconds"], share) for server in ("zenmesh", "sdk"))
        value = f"{milliseconds(ours)} / {milliseconds(theirs)}"
        yield Figure(name=f"{label} latency, beside the SDK's", value=value, ratio=ours / theirs)
    ours, theirs = (median(results[server]["rates"]) for server in ("zenmesh", "sdk"))
    yield Figure(
        name=f"tasks per second with {CLIENTS} clients", value=f"{ours:.0f} / {theirs:.0f}", ratio=ours / theirs
    )
