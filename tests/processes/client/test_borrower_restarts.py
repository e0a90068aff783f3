"""A task that writes to shared memory survives restarts of its borrower, and each write counts once."""

from __future__ import annotations

import shlex
import sys

import pytest

import zenmesh
from tests.support.processes import Home, patiently

pytestmark = [pytest.mark.processes, pytest.mark.long]

COUNTER = """
import zenmesh
memory, calls = zenmesh.connect().memory, 0
while not memory.keys("job/stop"):
    memory.incr("job/count", replicated=True)
    calls += 1
print(calls)
"""


def test_increments_count_once_across_crashes_and_clean_stops(alpha: Home, node: zenmesh.Client) -> None:
    address = alpha.addresses()[0].partition("/p2p/")[0]
    task = node.submit("shell", text=shlex.join([sys.executable, "-c", COUNTER]), memory_prefix="job/")
    for stop in (alpha.kill, alpha.stop, alpha.kill):
        before = node.memory.incr("job/count", 0)
        assert any(node.memory.get("job/count") > before + 1 for _ in patiently(60)), task.logs()
        stop()
        alpha.run(listen=[address]).wait_ready(60)
    node.memory.put("job/stop", True)
    assert int(task.result(60)) == node.memory.get("job/count")
    assert len(task.info["attempts"]) == 1
