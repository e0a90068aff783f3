"""The measurement that `task_queues` uses, and a program that runs it on Celery, Dask, Ray or a release of zenmesh.

Only `task_queues` and `first_result` start this program: in a scratch directory, and in namespaces that have no
network but loopback and that end all its processes. For `task_queues`, its standard input is a socket, where it
answers each line with one measurement.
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
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple

WORKERS, SINGLES, BATCH = 2, 30, 1500
FIRST_RESULT = "first-result"  # the argument that selects that measurement, and the file that receives it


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


def _dask(workers: int = WORKERS) -> Queue:
    from distributed import Client

    client = Client(
        n_workers=workers, threads_per_worker=1, host="127.0.0.1", dashboard_address=None, local_directory=Path.cwd()
    )
    return Queue(
        lambda n: client.submit(echo, n, pure=False).result(),
        lambda many: client.gather(client.map(echo, many, pure=False)),
    )


def _ray(workers: int = WORKERS) -> Queue:
    import ray

    ray.init(
        num_cpus=workers,
        include_dashboard=False,
        object_store_memory=100 << 20,
        _node_ip_address="127.0.0.1",
        _temp_dir=str(Path.cwd()),
    )
    task = ray.remote(echo)
    return Queue(lambda n: ray.get(task.remote(n)), lambda many: ray.get([task.remote(n) for n in many]))


def _zenmesh(nodes: int = 2, workers: int = WORKERS) -> Queue:
    import zenmesh

    lender, borrower, *_ = zenmesh.LocalFederation(*(f"s{number}" for number in range(nodes))).start().nodes
    sys.path[:] = [os.getcwd(), *(one for one in sys.path if one != os.environ["PYTHONPATH"])]  # a small release
    lender.lend("echo", "workers:echo", count=workers)
    return Queue(lambda n: borrower.submit("echo", n).result(), lambda many: borrower.map("echo", many))


def _record_first_result(name: str) -> None:
    """Run one task on a new cluster of three. Record the time, and the CPU ticks of all processes so far."""
    queue = _zenmesh(3, 1) if name == "zenmesh" else {"Dask": _dask, "Ray": _ray}[name](3)
    assert queue.one(7) == 7
    ended, ticks = time.time(), 0
    for file in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            ticks += sum(map(int, file.read_text().rpartition(")")[2].split()[11:15]))  # including exited children
    Path(FIRST_RESULT).write_text(f"{ended} {ticks}")


if __name__ == "__main__":
    if os.getppid() != 1 or Path.home() != Path.cwd():
        sys.exit("run `python -m benchmarks task_queues`, which keeps these programs off the network")
    if FIRST_RESULT in sys.argv:
        _record_first_result(sys.argv[1])
        os._exit(0)
    queues: dict[str, Callable[[], Queue]] = {"Celery": _celery, "Dask": _dask, "Ray": _ray, "zenmesh": _zenmesh}
    queue = queues[sys.argv[1]]()
    requester = socket.socket(fileno=os.dup(0))  # the queues write their logs to standard output
    for line in requester.makefile():
        requester.sendall(f"{json.dumps(queue.measure(int(line)))}\n".encode())
    os._exit(0)  # without waiting for the workers
