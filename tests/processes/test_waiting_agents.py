"""An idle agent is not measured, and its limits apply once it works again. Sandboxes share one process."""

from __future__ import annotations

import os
import shlex
import sys
from pathlib import Path

import psutil
import pytest
import trio
import trio.testing

from lending.agents.run import steps
from lending.sandbox.processes import Launcher, Process, Program
from tests.support.agents import PATIENCE_S, bubblewrap, shell, working

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

GROWTH = {
    "memory": f"{shlex.quote(sys.executable)} -I -S -c 'import time; x = [0] * 8_000_000; time.sleep(600)'",
    "disk": "head -c 8M /dev/zero > x",
    "processes": "for n in $(seq 12); do sleep 600 & done",
}


@pytest.mark.parametrize("limit", GROWTH)
async def test_limit_applies_after_an_idle_period(tmp_path: Path, limit: str) -> None:
    pool = shell(closed=True, memory_mib=32, disk_mib=4, max_processes=8)
    async with working(tmp_path, pool, sandbox=bubblewrap(tmp_path)) as driver:
        assert limit in (await driver.script(f"sleep 1; {GROWTH[limit]}; sleep 600")).error


@pytest.fixture
async def start(tmp_path: Path):
    """Yield a function that starts a script in a closed sandbox."""
    launcher, started = Launcher(), []
    around = bubblewrap(tmp_path).around(shell(closed=True), (), Path("/"))

    async def start(script: str) -> Process:
        program = Program(command=(*around, "/bin/sh", "-c", script), directory=tmp_path, disk=1, sandboxed=True)
        started.append(await launcher.start(program))
        return started[-1]

    with trio.fail_after(PATIENCE_S):
        yield start
    for process in started:
        await process.close()
    await launcher.close()


async def test_a_step_is_reported_as_active_only_after_it_has_run(start) -> None:
    process = await start("cat")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(steps.follow, process, lambda part: None)
        for _ in range(2):
            process.write(b"work\n")
            await process.until_active()
            is_quiet = False
            while not is_quiet:
                with trio.move_on_after(0.5) as scope:
                    await process.until_active()
                is_quiet = scope.cancelled_caught
        process.kill()


async def test_agent_resumes_after_being_monitored_while_paused(start) -> None:
    process = await start("cat")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(process.wait)
        process.write(b"before\n")
        assert await process.output.receive_some() == b"before\n"
        async with trio.open_nursery() as watching:
            assert await process.pause()
            watching.start_soon(process.until_active)
            await trio.testing.wait_all_tasks_blocked()
            await process.resume()
            process.write(b"after\n")
            assert await process.output.receive_some() == b"after\n"
        process.kill()


async def test_concurrently_started_sandboxes_share_no_file_descriptors(start) -> None:
    for process in [await start("ls -m /proc/self/fd; read line") for _ in range(8)]:
        assert await process.output.receive_some() == b"0, 1, 2, 3\n"  # the last is the listed directory


async def test_sandbox_ends_with_all_its_processes_without_affecting_others(start) -> None:
    mark = f"600.{os.getpid()}"
    other, process = await start("cat"), await start(f"setsid sh -c 'echo; sleep 600; :' {mark} & read line; exit 3")
    await process.output.receive_some()
    [left] = [one for one in psutil.process_iter(["cmdline"]) if mark in (one.info["cmdline"] or ())][:1]
    process.write(b"\n")
    assert (await process.wait()).status == 3
    assert not left.is_running()
    other.write(b"here\n")
    assert await other.output.receive_some() == b"here\n"
