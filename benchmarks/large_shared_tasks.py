"""Shared tasks with large inputs that wait in the queue, close to the borrower's memory limit.

The leader must change only when it is killed: not while the tasks are submitted, during a takeover, or while it
writes a snapshot, which `task rm` forces.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import zenmesh
from benchmarks.report import Figure
from benchmarks.shared_tasks import form_fleet
from tests.support.processes import Federation, Home, agree

TASKS, INPUT_BYTES = 215, 900_000  # 185 MiB


def run(count: int = TASKS) -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as name, Federation(Path(name)) as federation:
        homes = form_fleet(federation, agents=1, nap_s=3_000)
        with zenmesh.connect(homes[0].directory, shared=True) as node:
            small = node.submit("echo", 0)
            began, terms = time.perf_counter(), _terms(homes)
            for number in range(count):
                node.submit("echo", "x" * INPUT_BYTES, key=f"large/{number}")
        yield _figure(f"submitting {count} inputs of 900 kB", began, _terms(homes) - terms)

        leader = next(one for one in homes if one.name == homes[0].status()["shared_tasks"]["leader"])
        other = next(one for one in homes if one is not leader)
        with zenmesh.connect(other.directory, shared=True) as node:
            began, terms = time.perf_counter(), _terms(homes)
            leader.kill()
            node.submit("echo", 1)
            yield _figure("failover", began, _terms(homes) - terms - 1)
            leader.run().wait_ready()
            agree(homes)

            began, terms = time.perf_counter(), _terms(homes)
            node.task(small.id).cancel()
            other.call("task/rm", {"tasks": [small.id], "shared": True})
            node.submit("echo", 2)
            assert len(list(node.tasks(shared=True))) == count + 2
            yield _figure("a snapshot", began, _terms(homes) - terms)


def _terms(homes: list[Home]) -> int:
    """Return how many leaders have begun to serve."""
    return sum(home.log_path.read_text().count("shared_log step=leading") for home in homes)


def _figure(name: str, began: float, changes: int) -> Figure:
    return Figure(
        name=f"{name}, and needless leader changes",
        value=f"{time.perf_counter() - began:.1f} s, {changes}",
        aim="no change",
        broken=f"the leader changed {changes} time(s) without a fault" if changes else "",
    )
