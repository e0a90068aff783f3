"""Tasks that return their input, on zenmesh and on three task queues: one client, two workers, one machine.

zenmesh runs them on another swarm's agents. It and Celery (on Redis, with an fsync for each write) keep every task
and result on disk. Dask and Ray keep them in memory. Each ratio is zenmesh's time over the other's.

Only the ratios to Celery and to zenmesh's last release have limits. The others depend on the speed of the disk.

A shared machine's speed can halve and recover within seconds. So zenmesh and the other queue take turns, and the mean
of all rounds counts. The best round would favour the shorter batch, which more often fits into a fast phase.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import mean

import zenmesh
from benchmarks import other_queues
from benchmarks.lending import echo_pool
from benchmarks.other_queues import BATCH, WORKERS, Queue, Times
from benchmarks.releases import last_release
from benchmarks.report import Figure, lacks, left_out, milliseconds
from tests.support import pypi
from tests.support.loopback import loopback_only
from tests.support.processes import Federation

PINS = "celery==5.7.0", "redis==8.2.1", "dask==2026.11.0", "distributed==2026.11.0"
ROOT = Path(__file__).parents[1]
LAST_RELEASE = "the last release"
LIMITS = {"Celery": (2.6, 0.7), LAST_RELEASE: (1.25, 1.25)}  # for one task, and for a batch
ONE_AIM, BATCH_AIM = {"Celery": "1.2 ×"}, {"Ray": "under 1 ×"}
ROUNDS, WARM_UP = 7, 50
PATIENCE_S = 300

Measure = Callable[[int], Times]  # see `Queue.measure`


def run(batch: int = BATCH) -> Iterator[Figure]:
    if why := lacks("bwrap", "bubblewrap"):
        yield left_out("beside other task queues", why)
        return
    with last_release() as source:
        if source is not None:
            with _started("zenmesh") as current, _started("zenmesh", source) as earlier:
                yield from _compare(LAST_RELEASE, current, earlier, batch)
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        home, _ = federation.form("alpha", "beta", agents={"beta": echo_pool(WORKERS)})
        home.wait_until(lambda _: home.call("agents")["offers"], "agents are offered")
        for name in ("Celery", "Dask", "Ray"):
            if name == "Celery" and (why := lacks("redis-server", "redis-server")):
                yield left_out(f"beside {name}", why)
                continue
            with zenmesh.connect(home.directory) as node, _started(name) as other:
                queue = Queue(lambda n: node.submit("echo", n).result(), lambda many: node.map("echo", many))
                yield from _compare(name, queue.measure, other, batch)


def _compare(name: str, measure_ours: Measure, measure_theirs: Measure, batch: int) -> Iterator[Figure]:
    rounds = [(measure_ours(size), measure_theirs(size)) for size in (WARM_UP, *[batch] * ROUNDS)]
    ours, theirs = map(_mean, zip(*rounds[1:], strict=True))
    one, many = LIMITS.get(name, (None, None))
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


def _mean(rounds: tuple[Times, ...]) -> Times:
    return Times(mean(times.one_s for times in rounds), mean(times.batch_s for times in rounds))


def isolated(python: Path, directory: Path, *arguments: str, source: Path = ROOT) -> list[str]:
    """Return the command that runs `other_queues` in `directory` on the zenmesh in `source`, with only loopback."""
    variables = {
        "PYTHONPATH": str(source),
        "RAY_USAGE_STATS_ENABLED": "0",
        "TMPDIR": str(directory),
    }
    command: list[str | Path] = [python, "-P", other_queues.__file__, *arguments]
    return loopback_only(command, home=directory, path=os.environ["PATH"], environment=variables)


@contextmanager
def _started(name: str, source: Path = ROOT) -> Iterator[Measure]:
    """Start a queue in `other_queues`, and yield its `Queue.measure`."""
    python = Path(sys.executable)
    if name != "zenmesh":
        python = pypi.ray() if name == "Ray" else pypi.installed("task-queues", *PINS)
    here, there = socket.socketpair()
    here.settimeout(PATIENCE_S)
    with tempfile.TemporaryDirectory() as directory, here, Path(directory, "log").open("w") as log:
        Path(directory, "workers.py").write_text("def echo(task): return task.input\n")
        command = isolated(python, Path(directory), name, source=source)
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
