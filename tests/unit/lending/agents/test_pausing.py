"""A paused process can be resumed or killed. A process that arranges to be woken is ended."""

from __future__ import annotations

import sys
from contextlib import asynccontextmanager

import pytest
import trio

from lending.sandbox.processes import Launcher, Program
from tests.support.agents import PATIENCE_S

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only closed sandboxes are paused")

# A line of input sets a timer that sends SIGCONT, again and again.
ECHO = """
import ctypes, signal, struct, sys
libc, timer = ctypes.CDLL(None), ctypes.c_void_p()
for line in sys.stdin:
    if line == "alarm\\n":
        libc.timer_create(1, struct.pack("Pii48x", 0, signal.SIGCONT, 0), ctypes.byref(timer))
        libc.timer_settime(timer, 0, struct.pack("4l", 0, 300_000_000, 0, 300_000_000), None)
    print(line, end="", flush=True)
"""


@asynccontextmanager
async def echo(tmp_path):
    launcher = Launcher()
    process = await launcher.start(Program(command=(sys.executable, "-I", "-S", "-c", ECHO), directory=tmp_path))
    try:
        with trio.fail_after(PATIENCE_S):
            yield process
    finally:
        await process.close()
        await launcher.close()


async def test_paused_process_resumes_and_can_be_killed(tmp_path):
    async with echo(tmp_path) as process, trio.open_nursery() as nursery:
        nursery.start_soon(process.wait)
        for line in (b"one\n", b"two\n"):
            assert await process.pause()
            process.write(line)
            await process.resume()
            assert await process.output.receive_some() == line
        assert await process.pause()
        process.kill()
    assert not await process.pause()


async def test_process_that_resumes_itself_is_killed(tmp_path):
    async with echo(tmp_path) as process, trio.open_nursery() as nursery:
        process.write(b"alarm\n")
        await process.output.receive_some()
        nursery.start_soon(process.pause)
        assert "paused" in (await process.wait()).failure
