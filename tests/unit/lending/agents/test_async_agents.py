"""Async functions as agents, under asyncio and trio."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from lending.protocol.effects.agent_io import AnswerEffect, EffectAsked, EffectDone, Mode, Pool, RunProgress
from tests.support.agents import working

LOOPS = pytest.mark.parametrize("loop", ["asyncio", "trio"])


def pool_of(code: str, loop: str = "asyncio", start: str = "work.run()", **settings: int) -> Pool:
    """Return a pool that runs `code`, in which `aio` is the event loop's library and `LOOP` its name."""
    code = f"import {loop} as aio\nfrom zenmesh.agent import *\nLOOP = {loop!r}\n{code}\n{start}"
    return Pool(type="test", command=(sys.executable, "-c", code), mode=Mode.LINES, **settings)


@pytest.mark.matrix
@LOOPS
@pytest.mark.parametrize(
    "start",
    ["work.run()", "aio.run(work.run_async if LOOP == 'trio' else work.run_async())"],
    ids=["run", "run_async"],
)
async def test_tasks_share_one_event_loop(tmp_path: Path, loop: str, start: str) -> None:
    code = """
loops = set()
async def fail(): raise Failed("busy", retry_after_s=7)
async def count(task):
    loops.add(aio.lowlevel.current_trio_token() if LOOP == "trio" else aio.get_running_loop())
    await task.sleep_async(0)
    if task.input == "fail" and LOOP == "trio":
        async with aio.open_nursery() as nursery: nursery.start_soon(fail)
    elif task.input == "fail":
        async with aio.TaskGroup() as group: group.create_task(fail())
    return len(loops)
async def forgets_await(task): return count(task)
work = agent(loop=LOOP)(lambda task: forgets_await(task))"""
    async with working(tmp_path, pool_of(code, loop, start)) as driver:
        assert await driver.result("test-1") == 1
        failed = await driver.work("test-1", "fail")
        assert (failed.error, failed.retry_after_s) == ("busy", 7)
        assert await driver.result("test-1") == 1


@LOOPS
@pytest.mark.long
async def test_cancel_and_move_interrupt_an_await(tmp_path: Path, loop: str) -> None:
    code = """
@agent(loop=LOOP)
async def work(task):
    if task.resumed: return (task.state / "cleaned").read_text()
    try:
        task.progress(0.5)
        await aio.sleep(600)
    finally:
        if LOOP == "asyncio": await aio.sleep(0)
        (task.state / "cleaned").write_text("yes"); task.say("cleaned up")"""
    async with working(tmp_path, pool_of(code, loop, count=2)) as driver:
        run = await driver.start("test-1")
        await driver.heard(RunProgress)
        driver.stop(run)
        assert (await driver.ended(run)).log == "cleaned up\n"
        run = await driver.start("test-1")
        await driver.heard(RunProgress)
        run = await driver.start("test-2", checkpoint=await driver.freeze(run))
        assert (await driver.ended(run)).value == b'"yes"'


@pytest.mark.long
@LOOPS
async def test_once_async_awaits_its_callbacks_and_delays_a_cancellation(tmp_path: Path, loop: str) -> None:
    code = """
@agent(loop=LOOP)
async def work(task):
    async def happened(): return False
    async def pay():
        task._attempt.send("progress", value=0.5)  # `progress` would raise if the cancellation came first
        while not task._attempt.is_interrupted: await aio.sleep(0.001)
        for _ in range(10): await aio.sleep(0)
        task.say("paid")
    await task.once_async("pay", lambda: pay(), happened=happened)
    await aio.sleep(600)"""
    async with working(tmp_path, pool_of(code, loop)) as driver:
        driver.answers_history = True
        run = await driver.start("test-1")
        await driver.heard(EffectAsked)
        driver.order(AnswerEffect(run=run, key="pay", granted=False, before="unknown"))
        await driver.heard(RunProgress)
        driver.stop(run)
        assert (await driver.ended(run)).log == "paid\n"
        assert EffectDone(run=run, key="pay") in driver.history
        run = await driver.start("test-1")
        await driver.heard(EffectAsked)
        driver.stop(run)
        assert (await driver.ended(run)).log == "", "a wait for the grant is interrupted, and the process survives"


@pytest.mark.long
async def test_blocking_once_refuses_awaitables(tmp_path: Path) -> None:
    code = """
async def later(): return False
@agent()
def work(task): task.once("pay", lambda: later(), happened=lambda: later())"""
    async with working(tmp_path, pool_of(code)) as driver:
        driver.answers_history = True
        for before in ("", "unknown"):
            run = await driver.start("test-1")
            await driver.heard(EffectAsked)
            driver.order(AnswerEffect(run=run, key="pay", granted=not before, before=before))
            assert "once_async" in (await driver.ended(run)).error
    assert not any(isinstance(report, EffectDone) for report in driver.history)


@pytest.mark.long
async def test_cancelled_task_waits_for_its_threads(tmp_path: Path) -> None:
    code = """
import threading
@agent()
async def work(task):
    def slow():
        try: task.progress(0.5); task._attempt.changes.wait(lambda: task._attempt.has_ended)
        finally: task.say("thread ended")
    await aio.to_thread(slow)"""
    async with working(tmp_path, pool_of(code)) as driver:
        run = await driver.start("test-1")
        await driver.heard(RunProgress)
        driver.stop(run)
        assert (await driver.ended(run)).log == "thread ended\n"


def test_import_loads_no_event_loop() -> None:
    code = "import sys, zenmesh.agent; assert not {'asyncio', 'trio', 'anyio', 'hashlib'} & set(sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
