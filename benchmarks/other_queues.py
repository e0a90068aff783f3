"""The measurement that `task_queues` uses, and a program that runs it on Celery, Dask or Ray.

Only `task_queues` starts this program: in a scratch directory, and in namespaces that have no network but loopback
and that end all its processes. Its standard input is a socket, where it answers each line with one measurement.
"""

from __future__ import annotations

import json
import multiprocessing
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from statistics import median
from typing import NamedTuple

WORKERS, SINGLES, BATCH = 2, 30, 1500


class Times(NamedTuple):
    """The median time of one task, and the time of a whole batch."""

    one_s: float
    batch_s: float


class Queue(NamedTuple):
    """The calls that run one task, and many."""

    one: Callable[[int], object]
    many: Callable[[range], Iterable[object]]

    def measure(self, batch: int) -> Times:
        """Time tasks one after another, then a batch. Every result is checked."""
        singles = []
        for number in range(SINGLES):
            start = time.perf_counter()
            assert self.one(number) == number
            singles.append(time.perf_counter() - start)
        start = time.perf_counter()
        assert list(self.many(range(batch))) == list(range(batch))
        return Times(median(singles), time.perf_counter() - start)


def echo(value: int) -> int:
    """The task."""
    return value


def _celery() -> Queue:
    from celery import Celery, group

    command = ["redis-server", "--bind", "127.0.0.1", "--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    redis = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    assert any("Ready to accept" in line for line in redis.stdout or ()), "Redis did not start"
    app = Celery(broker="redis://127.0.0.1", backend="redis://127.0.0.1")
    task = app.task(echo, name="echo")
    worker = ["worker", f"--concurrency={WORKERS}", "--without-mingle", "--without-gossip"]
    multiprocessing.get_context("fork").Process(target=app.worker_main, args=(worker,)).start()
    return Queue(lambda n: task.delay(n).get(), lambda many: group([task.s(n) for n in many])().get())


def _dask() -> Queue:
    from distributed import Client

    client = Client(
        n_workers=WORKERS, threads_per_worker=1, host="127.0.0.1", dashboard_address=None, local_directory=Path.cwd()
    )
    return Queue(
        lambda n: client.submit(echo, n, pure=False).result(),
        lambda many: client.gather(client.map(echo, many, pure=False)),
    )


def _ray() -> Queue:
    import ray

    ray.init(
        num_cpus=WORKERS,
        include_dashboard=False,
        object_store_memory=100 << 20,
        _node_ip_address="127.0.0.1",
        _temp_dir=str(Path.cwd()),
    )
    task = ray.remote(echo)
    return Queue(lambda n: ray.get(task.remote(n)), lambda many: ray.get([task.remote(n) for n in many]))


if __name__ == "__main__":
    if os.getppid() != 1 or Path.home() != Path.cwd():
        sys.exit("run `python -m benchmarks task_queues`, which keeps these programs off the network")
    queue = {"Celery": _celery, "Dask": _dask, "Ray": _ray}[sys.argv[1]]()
    asker = socket.socket(fileno=os.dup(0))  # the queues write their logs to standard output
    for line in asker.makefile():
        asker.sendall(f"{json.dumps(queue.measure(int(line)))}\n".encode())
    os._exit(0)  # without waiting for the workers
