"""Tasks that return their input, on zenmesh and on three task queues: one client, two workers, one machine.

zenmesh runs them on another swarm's agents. It and Celery (on Redis, with an fsync for each write) keep every task
and result on disk. Dask and Ray keep them in memory. Each ratio is zenmesh's time over the other's.

A shared machine's speed can halve and recover within seconds. So zenmesh and the other queue take turns, and the mean
of all rounds counts. The best round would favour the shorter batch, which more often fits into a fast phase.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import mean

import zenmesh
from benchmarks import other_queues
from benchmarks.lending import echo_pool
from benchmarks.other_queues import BATCH, WORKERS, Queue, Times
from benchmarks.report import Figure, lacks, left_out, milliseconds
from tests.support import pypi
from tests.support.loopback import loopback_only
from tests.support.processes import Federation, Home

PINS = "celery==5.7.0", "redis==8.2.1", "dask==2026.11.0", "distributed==2026.11.0"
LIMITS = {"Celery": (2.6, 0.7), "Dask": (1.3, 1.2), "Ray": (5.0, 2.2)}  # for one task, and for a batch
ONE_AIM, BATCH_AIM = {"Celery": "1.2 ×"}, {"Ray": "under 1 ×"}
ROUNDS, WARM_UP = 7, 50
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
            ours, theirs = _in_turn(home, name, batch)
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


def _in_turn(home: Home, name: str, batch: int) -> tuple[Times, Times]:
    """Return the mean times of zenmesh, and of the other queue."""
    with zenmesh.connect(home.directory) as node, _other(name) as measure_other:
        queue = Queue(lambda n: node.submit("echo", n).result(), lambda many: node.map("echo", many))
        rounds = [(queue.measure(size), measure_other(size)) for size in (WARM_UP, *[batch] * ROUNDS)]
    ours, theirs = zip(*rounds[1:], strict=True)
    return _mean(ours), _mean(theirs)


def _mean(rounds: tuple[Times, ...]) -> Times:
    return Times(mean(times.one_s for times in rounds), mean(times.batch_s for times in rounds))


def isolated(python: Path, directory: Path, *arguments: str) -> list[str]:
    """Return the command that runs `other_queues` in `directory`, with no network but loopback."""
    variables = {
        "PYTHONPATH": str(Path(__file__).parents[1]),
        "RAY_USAGE_STATS_ENABLED": "0",
        "TMPDIR": str(directory),
    }
    command: list[str | Path] = [python, "-m", other_queues.__name__, *arguments]
    return loopback_only(command, home=directory, path=os.environ["PATH"], environment=variables)


@contextmanager
def _other(name: str) -> Iterator[Callable[[int], Times]]:
    """Start another queue, and yield its `Queue.measure`."""
    python = pypi.ray() if name == "Ray" else pypi.installed("task-queues", *PINS)
    here, there = socket.socketpair()
    here.settimeout(PATIENCE_S)
    with tempfile.TemporaryDirectory() as directory, here, Path(directory, "log").open("w") as log:
        command = isolated(python, Path(directory), name)
        with there:
            process = subprocess.Popen(command, cwd=directory, stdin=there, stdout=log, stderr=log)

        def measure(batch: int) -> Times:
            try:
                here.sendall(b"%d\n" % batch)
                with here.makefile() as answers:
                    return Times(*json.loads(answers.readline()))
            except (OSError, ValueError) as error:
                raise RuntimeError(f"{name} failed\n{Path(log.name).read_text()}") from error

        try:
            yield measure
        finally:
            here.close()  # it exits, and its namespace ends its workers
            try:
                process.wait(PATIENCE_S)
            finally:
                process.kill()
