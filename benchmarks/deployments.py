"""What the check of the waiting tasks adds to the deployment of edited code."""

from __future__ import annotations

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

        def deploy(node: zenmesh.Client, *, force: bool = False) -> float:
            Path(directory, "orders.py").write_text(_WORKER.format(version=next(versions), steps=STEPS))
            began = time.perf_counter()
            warnings = node.lend("order", "orders:order", force=force)["warnings"]
            assert not any("without checking" in text for text in warnings), warnings
            return time.perf_counter() - began

        def measure_check(node: zenmesh.Client, repeats: int) -> float:
            unchecked = min(deploy(node, force=True) for _ in range(repeats))
            return min(deploy(node) for _ in range(repeats)) - unchecked

        sys.path.insert(0, directory)
        for is_shared, names in ((False, ["a"]), (True, ["a", "b", "c"])):
            with zenmesh.LocalFederation(*names) as mesh:
                deploy(node := mesh[names[-1]])
                if not is_shared:
                    yield Figure(name="no waiting tasks", value=f"{measure_check(node, 5):+.2f} s")
                for number in range(tasks):
                    node.submit("order", number, shared=is_shared)
                _wait_until_suspended(node, tasks, is_shared=is_shared)
                name, added = f"{tasks:,} {'shared' if is_shared else 'own'} tasks", measure_check(node, 2)
                yield Figure(name=name, value=f"{added:+.1f} s", aim=f"< {MAX_S} s", broken=over(added, MAX_S, "s"))
        sys.path.remove(directory)


def _wait_until_suspended(node: zenmesh.Client, tasks: int, *, is_shared: bool) -> None:
    for _ in patiently(PATIENCE_S, 0.5):
        is_asked = node.call("question/list", {"limit": 1, "shared": is_shared})["total"] == tasks
        if is_asked and not node.call("task/list", {"state": "RUNNING", "limit": 1, "shared": is_shared})["tasks"]:
            return
