"""Runs a test's workers on one asyncio event loop, as a node's agent process does.

A client that a worker creates at import keeps its connections open, and they work only in the loop that opened them.
"""

from __future__ import annotations

import asyncio
import atexit
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

_idle: list[asyncio.AbstractEventLoop] = []  # more than one only if workers have run in several threads concurrently
os.register_at_fork(after_in_child=_idle.clear)


@contextmanager
def reused_loop() -> Iterator[asyncio.AbstractEventLoop]:
    """Provide the loop for one attempt. Afterwards, cancel the attempt's coroutines and wait for its threads."""
    try:
        loop = _idle.pop()
    except IndexError:
        loop = asyncio.new_event_loop()
    loop.set_default_executor(executor := ThreadPoolExecutor(thread_name_prefix="asyncio"))
    try:
        yield loop
    finally:
        loop.run_until_complete(_end_attempt(executor))
        _idle.append(loop)


async def _end_attempt(executor: ThreadPoolExecutor) -> None:
    while remaining := asyncio.all_tasks() - {asyncio.current_task()}:
        for task in remaining:
            task.cancel()
        await asyncio.wait(remaining)
    with ThreadPoolExecutor(1) as waiter:  # the loop must keep running, because the threads may be waiting for it
        await asyncio.get_running_loop().run_in_executor(waiter, executor.shutdown)


@atexit.register
def _close_loops() -> None:
    while _idle:
        _idle.pop().close()
