"""What one task leaves behind in a worker, such as threads and context variables, does not affect later tasks."""

import sys
import threading
from dataclasses import replace

import pytest

from lending.protocol.effects.agent_io import StopRun
from tests.support.agents import working
from tests.unit.lending.agents.test_shared_process import WORKER, end_of, pool_of, result_of, waiting
from zenmesh.agent.process.thread_pool import AbandoningThreadPool

THREADS = 43  # for three slots


@pytest.mark.long
async def test_threads_of_a_cancelled_task_do_not_exhaust_the_pool(tmp_path):
    code = f"""
shared["stop"], started = threading.Event(), []
def block(): started.append(1); shared["stop"].wait()
jobs = asyncio.gather(*[asyncio.to_thread(block) for _ in range({THREADS})])
await until(lambda: len(started) == {THREADS}, task)
task.progress(0.5)
await jobs
"""
    async with working(tmp_path, pool_of()) as driver:
        run = await waiting(driver, "test-1", code)
        driver.order(StopRun(run=run))
        await end_of(driver, run)
        assert await result_of(driver, "test-2", "await asyncio.to_thread(shared['stop'].set); return 1") == 1


@pytest.mark.matrix
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_coroutines_end_with_the_task_whose_own_code_started_them(tmp_path, is_cancelled):
    code = f"""
import contextvars
async def linger():
    try: await asyncio.sleep(600)
    finally: print("unwound")
library = {{"__name__": "pool", "asyncio": asyncio}}
exec(compile("start = lambda: asyncio.create_task(asyncio.sleep(600))", "/site-packages/pool.py", "exec"), library)
detached = asyncio.create_task(asyncio.sleep(600), context=contextvars.Context())
shared["left"] = [asyncio.create_task(linger()), library["start"](), detached]
task.progress(0.5)
await asyncio.sleep({600 * is_cancelled})
"""
    async with working(tmp_path, pool_of()) as driver:
        run = await (waiting(driver, "test-1", code) if is_cancelled else driver.start("test-1", code))
        if is_cancelled:
            driver.stop(run)
        assert "unwound" in (await end_of(driver, run)).log
        ended = await result_of(driver, "test-2", "return [one.done() for one in shared['left']]")
        assert ended == [True, False, False]


@pytest.mark.long
async def test_run_async_also_has_a_thread_for_each_slot(tmp_path):
    main = "async def main(): await asyncio.to_thread(int); await work.run_async()\nasyncio.run(main())"
    pool = replace(pool_of(), command=(sys.executable, "-c", WORKER.replace("work.run()", main), "asyncio"))
    code = f"""
barrier = threading.Barrier({THREADS})
return sorted(await asyncio.gather(*[asyncio.to_thread(barrier.wait) for _ in range({THREADS})]))
"""
    async with working(tmp_path, pool) as driver:
        assert await result_of(driver, "test-1", code) == list(range(THREADS))


def test_queued_job_starts_when_a_running_job_is_cancelled():
    stop, ran = threading.Event(), []
    with AbandoningThreadPool(1) as pool:
        try:
            blocked, dropped, queued = pool.submit(stop.wait), pool.submit(ran.append, 1), pool.submit(int, "x")
            assert dropped.cancel()
            assert not queued.running()
            assert not blocked.cancel()
            assert isinstance(queued.exception(60), ValueError)
        finally:
            stop.set()
    assert (blocked.result(), ran) == (True, [])


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
async def test_context_variable_does_not_reach_the_next_task(tmp_path, loop):
    code = """
import contextvars
user = shared.setdefault("user", contextvars.ContextVar("user", default="nobody"))
found = user.get()
user.set("alice")
return found
"""
    async with working(tmp_path, replace(pool_of(loop), concurrency=1)) as driver:
        assert [await result_of(driver, "test-1", code) for _ in range(2)] == ["nobody", "nobody"]
