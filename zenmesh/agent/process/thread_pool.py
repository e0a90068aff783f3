"""The event loop's default thread pool in a shared process, sized so that every task can use it."""

from __future__ import annotations

import asyncio
import gc
import sys
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from functools import partial
from typing import Any

from zenmesh.agent.common.waiting import running_trio
from zenmesh.agent.current import CURRENT_TASK, on_behalf_of, shared_slots
from zenmesh.forking import new_lock

_SPARE_THREADS = 40  # besides one for each task
_TRIO_THREADS = 40  # trio's default limit


def enlarge_default_pool() -> None:
    """Give the running event loop a thread for each slot, unless the program has configured its own pool."""
    threads = shared_slots() + _SPARE_THREADS
    if trio := running_trio():
        if (limiter := trio.to_thread.current_default_thread_limiter()).total_tokens == _TRIO_THREADS:
            limiter.total_tokens = threads
        return
    loop = asyncio.get_running_loop()
    # Neither loop has a getter for its pool. asyncio keeps it in an attribute, and uvloop in a C field.
    candidates = [getattr(loop, "_default_executor", None), *gc.get_referents(loop)]
    existing = next((one for one in candidates if isinstance(one, Executor)), None)
    if existing is None or getattr(existing, "_thread_name_prefix", "") in ("asyncio", "uvloop"):
        loop.set_default_executor(AbandoningThreadPool(threads))


class AbandoningThreadPool(ThreadPoolExecutor):
    """Runs up to `limit` jobs concurrently. A job that is cancelled while it is running no longer counts.

    A thread cannot be stopped. In an ordinary pool, the blocked threads of cancelled tasks would accumulate until
    every later job, including asyncio's host name lookups, waited forever.
    """

    def __init__(self, limit: int) -> None:
        super().__init__(sys.maxsize, "asyncio")
        self._limit = limit
        self._lock = new_lock()
        self._queued: deque[_Job] = deque()
        self._counted: set[_Job] = set()

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        job = _Job(partial(function, *args, **kwargs), self._release)
        with self._lock:
            self._queued.append(job)
            self._start_jobs()
        return job

    def _release(self, job: _Job) -> None:
        with self._lock:
            self._counted.discard(job)
            self._start_jobs()

    def _start_jobs(self) -> None:
        while self._queued and len(self._counted) < self._limit:
            if not (job := self._queued.popleft()).set_running_or_notify_cancel():
                continue
            try:
                with on_behalf_of(job.task):
                    super().submit(job.run)
            except RuntimeError as error:  # the pool has shut down, or no thread can be started
                job.set_exception(error)
            else:
                self._counted.add(job)


class _Job(Future[Any]):
    """A future that calls `release` when it has finished, or when its caller has stopped waiting for it."""

    def __init__(self, function: Callable[[], Any], release: Callable[[_Job], None]) -> None:
        super().__init__()
        self.task = CURRENT_TASK.get()
        self._function = function
        self._release = release

    def cancel(self) -> bool:
        is_cancelled = super().cancel()
        self._release(self)
        return is_cancelled

    def run(self) -> None:
        try:
            self.set_result(self._function())
        except BaseException as error:
            self.set_exception(error)
        finally:
            self._release(self)
