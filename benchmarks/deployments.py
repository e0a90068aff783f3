"""What the check of the waiting tasks adds to the deployment of edited code."""

from __future__ import annotations

import os
import sys
import tempfile
import time
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import zenmesh
from benchmarks.report import Figure, over
from tests.support.processes import patiently

TASKS, STEPS, MAX_S = 1000, 20, 15
PATIENCE_S = 1200

_WORKER = """
from zenmesh.agent import agent

VERSION = {version}

@agent(concurrency=100)
async def order(task):
    for number in range({steps}):
        await task.step_async(f"step {{number}}", str, number)
    return VERSION, await task.ask_async("Ship the order?", answer_type=bool)
"""


def run(tasks: int = TASKS) -> Iterator[Figure]:
    versions = count()
    with tempfile.TemporaryDirectory() as directory:

        def deploy(mesh: zenmesh.LocalFederation, *, force: bool = False) -> tuple[float, float]:
            """Return the elapsed time and the CPU time. A forced deployment replays nothing."""
            Path(directory, "orders.py").write_text(_WORKER.format(version=next(versions), steps=STEPS))
            began, cpu = time.perf_counter(), _cpu_s(mesh)
            warnings = mesh.nodes[-1].lend("order", "orders:order", force=force)["warnings"]
            assert not any("without checking" in text for text in warnings), warnings
            return time.perf_counter() - began, _cpu_s(mesh) - cpu

        def measure(name: str, mesh: zenmesh.LocalFederation, repeats: int = 1) -> Figure:
            forced, checked = (min(deploy(mesh, force=force) for _ in range(repeats)) for force in (True, False))
            added, cpu = (one - base for one, base in zip(checked, forced, strict=True))
            value = f"{added:+.1f} s, {cpu:+.1f} s of the nodes' CPU"
            return Figure(name=name, value=value, aim=f"< {MAX_S} s", broken=over(added, MAX_S, "s"))

        sys.path.insert(0, directory)
        for is_shared, names in ((False, ["a"]), (True, ["a", "b", "c"])):
            with zenmesh.LocalFederation(*names) as mesh:
                deploy(mesh)
                if not is_shared:
                    yield measure("no waiting tasks", mesh, repeats=3)
                for number in range(tasks):
                    mesh.nodes[-1].submit("order", number, shared=is_shared)
                _wait_until_suspended(mesh.nodes[-1], tasks, is_shared=is_shared)
                yield measure(f"{tasks:,} {'shared' if is_shared else 'own'} tasks", mesh)
        sys.path.remove(directory)


def _cpu_s(mesh: zenmesh.LocalFederation) -> float:
    """Return the CPU time of the nodes and of the children that they have waited for, which omits sandboxed ones."""
    stats = (Path(f"/proc/{node.call('status')['pid']}/stat").read_text() for node in mesh.nodes)
    return sum(int(ticks) for one in stats for ticks in one.rpartition(")")[2].split()[11:15]) / os.sysconf(
        "SC_CLK_TCK"
    )


def _wait_until_suspended(node: zenmesh.Client, tasks: int, *, is_shared: bool) -> None:
    for _ in patiently(PATIENCE_S, 0.5):
        is_asked = node.call("question/list", {"limit": 1, "shared": is_shared})["total"] == tasks
        if is_asked and not node.call("task/list", {"state": "RUNNING", "limit": 1, "shared": is_shared})["tasks"]:
            return
