"""The round trip of a small task while another task stores steps, between the same two nodes.

The other task stores about one image a second. The baseline stores the same data in steps that fit in one message.
"""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from unittest.mock import patch

import zenmesh
from benchmarks.report import Figure, milliseconds, percentile
from bootstrap.home.secret_file import new_secret, write_secret
from tests.support.processes import Federation
from tests.support.surroundings import ROOT

IMAGES, IDLE_TRIPS = 8, 50
WORKER = """
import base64, os

def echo(task):
    return task.input

def store(task):
    count, pieces = task.input
    for number in range(count):
        for piece in range(pieces):
            task.step(f"{number}/{piece}", lambda: base64.b64encode(os.urandom((4 << 20) // pieces)).decode())
        task.sleep(1)
"""


def run() -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as name, Federation(Path(name)) as federation:
        write_secret(secret := Path(name, "secret"), new_secret())
        borrower, lender, _ = federation.form(*"abc", secret_file=str(secret))
        (project := Path(name, "project")).mkdir()
        (project / "images.py").write_text(WORKER)
        # Without the repository on the path, the worker's release contains only its own module.
        path = [str(project), *(one for one in sys.path if Path(one).resolve() != ROOT)]
        with zenmesh.connect(lender.directory) as node, patch.object(sys, "path", path):
            for worker in "echo", "store":
                node.lend(worker, worker=f"images:{worker}")
        for kind in "unshared", "shared":
            with zenmesh.connect(borrower.directory, shared=kind == "shared") as node:
                yield from _figures(node, kind)


def _figures(node: zenmesh.Client, kind: str) -> Iterator[Figure]:
    node.submit("store", [0, 0]).result()
    idle = [_round_trip(node) for _ in range(IDLE_TRIPS)]
    pieces, whole = _beside_steps(node, 6), _beside_steps(node, 1)
    for name, times in ("alone", idle), ("beside steps under 1 MiB", pieces), ("beside 4 MiB images", whole):
        slow = percentile(times, 0.99)
        yield Figure(
            name=f"{kind} task {name}, p50 and p99",
            value=f"{milliseconds(median(times))}, {milliseconds(slow)}",
            ratio=slow / percentile(pieces, 0.99) if times is whole else None,
            limit=3,
        )


def _beside_steps(node: zenmesh.Client, pieces: int) -> list[float]:
    task, times = node.submit("store", [IMAGES, pieces]), []
    while node.task(task.id).info["state"] in ("QUEUED", "RUNNING"):
        times.append(_round_trip(node))
    task.result()
    return times


def _round_trip(node: zenmesh.Client) -> float:
    began = time.perf_counter()
    assert node.submit("echo", 1).result() == 1
    return time.perf_counter() - began
