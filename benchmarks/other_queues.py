"""The measurement that `task_queues` uses, and a program that runs it on Celery, Dask or Ray.

Only `task_queues` starts this program: in a scratch directory, and in namespaces that have no network but loopback
and that end all its processes.
"""

from __future__ import annotations

import json
import multiprocessing
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from statistics import median
from typing import NamedTuple

WORKERS, WARM_UP, SINGLES, BATCH = 2, 50, 200, 1500
ROUNDS = 3  # of the batch; the best counts, since other load on this machine only adds time
RESULT = "times.json"


class Times(NamedTuple):
    """The median time of one task, and the time of a whole batch."""

    one_s: float
    batch_s: float


def measure(one: Callable[[int], object], many: Callable[[range], Iterable[object]], batch: int) -> Times:
    """Time tasks one after another, then batches. Every result is checked."""
    assert list(many(range(WARM_UP))) == list(range(WARM_UP))
    singles = []
    for number in range(min(SINGLES, batch)):
        start = time.perf_counter()
        assert one(number) == number
        singles.append(time.perf_counter() - start)
    batches = []
    for _ in range(ROUNDS):
        start = time.perf_counter()
        assert list(many(range(batch))) == list(range(batch))
        batches.append(time.perf_counter() - start)
    return Times(median(singles), min(batches))


def echo(value: int) -> int:
    """The task."""
    return value


def _celery(batch: int) -> Times:
    from celery import Celery, group

    command = ["redis-server", "--bind", "127.0.0.1", "--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    redis = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    assert any("Ready to accept" in line for line in redis.stdout or ()), "Redis did not start"
    app = Celery(broker="redis://127.0.0.1", backend="redis://127.0.0.1")
    task = app.task(echo, name="echo")
    worker = ["worker", f"--concurrency={WORKERS}", "--without-mingle", "--without-gossip"]
    multiprocessing.get_context("fork").Process(target=app.worker_main, args=(worker,)).start()
    return measure(lambda n: task.delay(n).get(), lambda many: group([task.s(n) for n in many])().get(), batch)


def _dask(batch: int) -> Times:
    from distributed import Client

    client = Client(
        n_workers=WORKERS, threads_per_worker=1, host="127.0.0.1", dashboard_address=None, local_directory=Path.cwd()
    )
    return measure(
        lambda n: client.submit(echo, n, pure=False).result(),
        lambda many: client.gather(client.map(echo, many, pure=False)),
        batch,
    )


def _ray(batch: int) -> Times:
    import ray

    ray.init(
        num_cpus=WORKERS,
        include_dashboard=False,
        object_store_memory=100 << 20,
        _node_ip_address="127.0.0.1",
        _temp_dir=str(Path.cwd()),
    )
    task = ray.remote(echo)
    return measure(lambda n: ray.get(task.remote(n)), lambda many: ray.get([task.remote(n) for n in many]), batch)


if __name__ == "__main__":
    if os.getppid() != 1 or Path.home() != Path.cwd():
        sys.exit("run `python -m benchmarks task_queues`, which keeps these programs off the network")
    times = {"Celery": _celery, "Dask": _dask, "Ray": _ray}[sys.argv[1]](int(sys.argv[2]))
    Path(RESULT).write_text(json.dumps(times))
    os._exit(0)  # without waiting for the workers
