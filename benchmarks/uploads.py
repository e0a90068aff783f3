"""Tasks with files: twenty at once in one process, and the nodes' memory while a large file passes through them.

Each kind of task is submitted on one node and runs on another. The agent returns the hash of the file that it has
received. A node's peak memory is reset before each task, and the figure is the largest growth of any node.
"""

from __future__ import annotations

import hashlib
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import zenmesh
from benchmarks.lending import AS_LENT
from benchmarks.report import Figure
from bootstrap.home.secret_file import new_secret, write_secret
from tests.support.processes import Federation

MB = 1_000_000
TASKS, TASK_MB = 20, 5
SMALL_MB, LARGE_MB = 50, 500
SLACK_MB = 50  # how much more a node may grow for the large file

# Each task waits until `task.input` of them have started, so they cannot finish unless they run concurrently.
_WORKER = f"""
import asyncio, hashlib, os, sys
from zenmesh.agent import agent

running = set()

@agent(hosted=sys.argv[1] == "hosted", concurrency={TASKS})
async def digest(task):
    group, count = task.input
    running.add((group, task.id))
    while sum(one == group for one, _ in running) < count:
        await asyncio.sleep(0.05)
    with (task.dir / "upload").open("rb") as file:
        return [os.getpid(), (await asyncio.to_thread(hashlib.file_digest, file, "sha256")).hexdigest()]

digest.run()
"""


def run() -> Iterator[Figure]:
    for kind in "ordinary", "hosted", "shared":
        with tempfile.TemporaryDirectory() as name, Federation(Path(name)) as federation:
            write_secret(secret := Path(name, "secret"), new_secret())
            caller, lender, _ = homes = federation.form(*"abc", secret_file=str(secret))
            command = [sys.executable, "-c", _WORKER, kind]
            lender.lend(type="digest", mode="lines", command=command, concurrency=TASKS, **AS_LENT).cli("reload")
            caller.wait_offered("digest")
            with zenmesh.connect(caller.directory, shared=kind == "shared") as node:
                yield _concurrent(node, kind)
                pids = [home.status()["pid"] for home in homes]
                (small, _), (large, seconds) = (_growth(node, pids, size) for size in (SMALL_MB, LARGE_MB))
            yield Figure(
                name=f"{kind} task: a node's growth for {SMALL_MB} MB and for {LARGE_MB} MB",
                value=f"{small / MB:.0f} MB, {large / MB:.0f} MB (in {seconds:.0f} s)",
                broken="memory grows with the file" if large > small + SLACK_MB * MB else "",
            )


def _concurrent(node: zenmesh.Client, kind: str) -> Figure:
    began = time.monotonic()
    with ThreadPoolExecutor(TASKS) as threads:
        processes = set(threads.map(partial(_upload, node, "together", TASKS), [TASK_MB] * TASKS))
    return Figure(
        name=f"{TASKS} concurrent {kind} tasks of {TASK_MB} MB",
        value=f"{time.monotonic() - began:.1f} s",
        broken="" if len(processes) == 1 else f"they ran in {len(processes)} processes",
    )


def _growth(node: zenmesh.Client, pids: list[int], size_mb: int) -> tuple[int, float]:
    """Return the largest growth of a node's peak memory during one task, and the task's duration."""
    for pid in pids:
        Path(f"/proc/{pid}/clear_refs").write_text("5")
    before, began = [_peak(pid) for pid in pids], time.monotonic()
    _upload(node, str(size_mb), 1, size_mb)
    return max(_peak(pid) - start for pid, start in zip(pids, before, strict=True)), time.monotonic() - began


def _peak(pid: int) -> int:
    return 1024 * int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0])


def _upload(node: zenmesh.Client, group: str, count: int, size_mb: int) -> int:
    """Run a task with a random file, check that the agent has received it, and return the agent's process ID."""
    with tempfile.TemporaryDirectory() as folder, Path(folder, "upload").open("wb", buffering=0) as file:
        expected = hashlib.sha256()
        for _ in range(size_mb):
            file.write(part := os.urandom(MB))
            expected.update(part)
        task = node.submit("digest", [group, count], dir=folder)
    pid, digest = task.result(timeout=600)
    assert digest == expected.hexdigest(), "the agent has received another file"
    return int(pid)
