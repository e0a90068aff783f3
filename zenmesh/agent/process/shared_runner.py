"""Runs an async function for many tasks concurrently, in one event loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from typing import Any, cast

from zenmesh.agent.common.waiting import running_trio
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.agent.process import patches
from zenmesh.agent.process.activity import ACTIVITY
from zenmesh.agent.process.attempt_span import AttemptSpan
from zenmesh.agent.process.conclusion import report_result
from zenmesh.agent.process.connection import Connection
from zenmesh.agent.process.context_variables import isolate_thread_pools
from zenmesh.agent.process.event_loop import run_asyncio, run_cancellable
from zenmesh.agent.process.failures import reporting_errors
from zenmesh.agent.process.leftovers import Leftovers
from zenmesh.agent.process.patches.subprocesses import kill_subprocesses
from zenmesh.agent.process.shared_connection import SharedConnection, channel_of
from zenmesh.agent.process.thread_pool import enlarge_default_pool
from zenmesh.agent.task import Task
from zenmesh.agent.typed_function import describe_function

_LAST_OUTPUT_S = 0.2  # how long a task's result waits for the remaining output of its subprocesses

Work = Callable[[Task], object]


def run(work: Work, ready: dict[str, object], loop: str) -> None:
    """Call `serve` in a new event loop."""
    if loop == "trio":
        import trio

        trio.run(serve, work, ready)
    else:
        run_asyncio(serve(work, ready), lambda: ACTIVITY.task)


async def serve(work: Work, ready: dict[str, object]) -> None:
    """Perform the node's tasks in the running event loop, until the node asks the process to exit."""
    patches.install()
    isolate_thread_pools()  # last, because the patch for attribution hides the current task from earlier ones
    enlarge_default_pool()
    node = SharedConnection()
    node.send("ready", creates_directories=True, **ready, **describe_function(work))
    threading.Thread(target=node.listen, daemon=True).start()
    if trio := running_trio():
        trio.lowlevel.add_instrument(ACTIVITY)
        async with trio.open_nursery() as nursery:
            async for task in _arrivals(node):
                nursery.start_soon(_perform, task, work)
    else:
        ACTIVITY.loop = asyncio.get_running_loop()
        await _serve_in_asyncio(node, work)


async def _serve_in_asyncio(node: SharedConnection, work: Work) -> None:
    running: set[asyncio.Future[Any]] = set()
    leftovers = Leftovers(work)
    try:
        async for task in _arrivals(node):
            leftovers.follow(task)
            running.add(child := asyncio.ensure_future(_perform(task, work, leftovers)))
            child.add_done_callback(running.discard)
        await asyncio.gather(*running)
    finally:
        if cancelled := [child for child in running if child.cancel()]:  # the caller of `run_async` was cancelled
            await asyncio.wait(cancelled)


async def _arrivals(node: SharedConnection) -> AsyncIterator[Task]:
    while True:
        await node.changes.wait_async(lambda: node.tasks)
        if (task := node.take_task()) is None:
            return
        yield task


async def _perform(task: Task, work: Work, leftovers: Leftovers | None = None) -> None:
    CURRENT_TASK.set(task)
    channel = channel_of(task)
    assert channel is not None, "every task of a shared connection has a channel"
    span = AttemptSpan(task)
    get_result = await run_cancellable(task, work)
    if leftovers is not None:  # only now, so that no once-only action is interrupted
        await leftovers.cancel(task)
    if task._attempt.is_interrupted:
        kill_subprocesses(task, channel)
    if channel.open_pipes:
        await task._attempt.changes.wait_async(lambda: not channel.open_pipes, _LAST_OUTPUT_S)
    await span.finish_async(get_result)
    with reporting_errors(cast(Connection, channel), task):
        report_result(task, get_result())
