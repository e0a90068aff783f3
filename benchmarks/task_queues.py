"""Tasks that return their input, on zenmesh and on three task queues: one client, two workers, one machine.

zenmesh runs them on another swarm's agents. It and Celery (on Redis, with an fsync for each write) keep every task
and result on disk. Dask and Ray keep them in memory. Each ratio is zenmesh's time over the other's. A shared
machine's speed changes within a minute, so zenmesh is measured again right after each of the others.
"""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import zenmesh
from benchmarks import other_queues
from benchmarks.lending import echo_pool
from benchmarks.other_queues import BATCH, WORKERS, Times, measure
from benchmarks.report import Figure, lacks, left_out, milliseconds
from tests.support import pypi
from tests.support.loopback import loopback_only
from tests.support.processes import Federation, Home

PINS = "celery==5.7.0", "redis==8.2.1", "dask==2026.11.0", "distributed==2026.11.0"
LIMITS = {"Celery": (2.6, 0.7), "Dask": (1.3, 1.2), "Ray": (5.0, 2.2)}  # for one task, and for a batch
ONE_AIM, BATCH_AIM = {"Celery": "1.2 ×"}, {"Ray": "under 1 ×"}
PATIENCE_S = 300


def run(batch: int = BATCH) -> Iterator[Figure]:
    pool = echo_pool(WORKERS)
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        home, _ = federation.form("alpha", "beta", agents={"beta": pool})
        home.wait_until(lambda _: home.call("agents")["offers"], "agents are offered")
        for name, (one, many) in LIMITS.items():
            if why := lacks("bwrap", "bubblewrap") or (name == "Celery" and lacks("redis-server", "redis-server")):
                yield left_out(f"beside {name}", why)
                continue
            theirs, ours = _other(name, batch), _zenmesh(home, batch)
            yield Figure(
                name=f"one task, beside {name}'s",
                value=f"{milliseconds(ours.one_s)} / {milliseconds(theirs.one_s)}",
                ratio=ours.one_s / theirs.one_s,
                aim=ONE_AIM.get(name, ""),
                limit=one,
            )
            yield Figure(
                name=f"a batch of {batch:,}, beside {name}'s",
                value=f"{batch / ours.batch_s:.0f} / {batch / theirs.batch_s:.0f} tasks/s",
                ratio=ours.batch_s / theirs.batch_s,
                aim=BATCH_AIM.get(name, ""),
                limit=many,
            )


def _zenmesh(home: Home, batch: int) -> Times:
    with zenmesh.connect(home.directory) as node:
        return measure(lambda n: node.submit("echo", n).result(), lambda many: node.map("echo", many), batch)


def _other(name: str, batch: int) -> Times:
    python = pypi.ray() if name == "Ray" else pypi.installed("task-queues", *PINS)
    with tempfile.TemporaryDirectory() as directory:
        command = loopback_only(
            [python, "-m", other_queues.__name__, name, str(batch)],
            home=Path(directory),
            path=os.environ["PATH"],
            environment={"PYTHONPATH": str(Path(__file__).parents[1]), "RAY_USAGE_STATS_ENABLED": "0"},
        )
        ran = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=PATIENCE_S)
        assert ran.returncode == 0, f"{name} failed\n{ran.stdout}\n{ran.stderr}"
        return Times(*json.loads(Path(directory, other_queues.RESULT).read_text()))
