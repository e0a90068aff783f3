"""Resource limits count all that an agent uses. After a task exceeds one, the next task still works."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from lending.agents.context import SPARE_DISK
from lending.protocol.effects.agent_io import Mode
from tests.support.agents import bubblewrap, shell, working
from zenmesh import files

pytestmark = pytest.mark.processes

PYTHON = f"{shlex.quote(sys.executable)} -I -S -c 'import mmap, os, time; M = 1 << 20; %s; time.sleep(600)'"
MEMORY, DISK = "the task exceeded the memory limit of 32 MiB", "the task exceeded the disk limit of 4 MiB"
NO_MAIN_THREAD = (
    "import ctypes, threading; threading.Timer(0.3, lambda: (os.urandom(48 * M), time.sleep(600))).start(); "
    "ctypes.CDLL(None).pthread_exit(0)"
)
WAYS = {
    "a process whose first thread has ended": (PYTHON % NO_MAIN_THREAD, MEMORY),
    "a shared mapping": (PYTHON % "m = mmap.mmap(-1, 48 * M); [m.write(bytes(M)) for _ in range(48)]", MEMORY),
    "a file in memory": (PYTHON % 'f = os.memfd_create(""); [os.write(f, bytes(M)) for _ in range(48)]', MEMORY),
    "processes": ("for n in $(seq 12); do sleep 600 & done; wait", "the task ran more than 8 processes"),
    "/tmp": ("head -c 8M /dev/zero > /tmp/x; sleep 600", DISK),
    "/dev/shm, just before the end": ("head -c 8M /dev/zero > /dev/shm/x", DISK),
    "a deleted file": ("exec 3> x; rm x; head -c 8M /dev/zero >&3; sleep 600", DISK),
}


@pytest.mark.parametrize("way", WAYS)
async def test_resource_limits_cannot_be_bypassed(tmp_path: Path, way: str) -> None:
    script, error = WAYS[way]
    pool = shell(closed=True, memory_mib=32, disk_mib=4, max_processes=8)
    async with working(tmp_path, pool, sandbox=bubblewrap(tmp_path)) as driver:
        assert (await driver.script(script)).error == error
        assert await driver.printed("head -c 3M /dev/zero > x && echo fits") == "fits"


async def test_files_that_do_not_fit_are_not_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with working(tmp_path, shell(disk_mib=4)) as driver:
        large, small = (files.pack_file("x", bytes(mib << 20), driver.chunks) for mib in (5, 3))
        assert (
            await driver.script("", files=large)
        ).error == "failed to start the run: the task's files exceed the disk limit of 4 MiB"
        usage = shutil.disk_usage(tmp_path)
        monkeypatch.setattr(shutil, "disk_usage", lambda path: usage._replace(free=SPARE_DISK + (1 << 20)))
        assert (await driver.script("", files=small)).error.endswith("free disk space for 3 MiB")


async def test_sparse_file_is_not_read_in_full(tmp_path: Path) -> None:
    async with working(tmp_path, shell(disk_mib=4)) as driver:
        ended = await driver.script("truncate -s 3G x", want_files=True)
    assert ended.error.startswith("cannot send the result's files")


async def test_one_tasks_temporary_files_do_not_fail_the_next(tmp_path: Path) -> None:
    async with working(tmp_path, shell(Mode.LINES, closed=True, disk_mib=4), sandbox=bubblewrap(tmp_path)) as driver:
        assert (await driver.script("head -c 8M /dev/zero > /tmp/x")).error == DISK
        assert await driver.printed("echo fits") == "fits"


async def test_the_disk_limit_stops_a_later_task_of_the_same_process(tmp_path: Path) -> None:
    async with working(tmp_path, shell(Mode.LINES, closed=True, disk_mib=4), sandbox=bubblewrap(tmp_path)) as driver:
        assert await driver.printed("sleep 0.5; echo fits") == "fits"
        assert (await driver.script("head -c 8M /dev/zero > /tmp/x; sleep 600")).error == DISK


async def test_closed_agent_cannot_preallocate_disk_space(tmp_path: Path) -> None:
    """The sandbox blocks fallocate, since one call could fill the disk between two checks of disk usage."""
    async with working(tmp_path, shell(closed=True), sandbox=bubblewrap(tmp_path)) as driver:
        assert await driver.printed("fallocate -l 1M x; fallocate --posix -l 1M y; stat -c %s x y") == "0\n1048576"


async def test_agents_leave_inodes_for_the_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    real = os.statvfs(tmp_path)
    async with working(tmp_path, shell()) as driver:
        run = await driver.start("test-1", input=b"sleep 600", raw=True)
        monkeypatch.setattr(os, "statvfs", lambda path: os.statvfs_result((*real[:5], 10**6, 100, 100, *real[8:])))
        assert (await driver.ended(run)).error == "the lender's disk is nearly full"
