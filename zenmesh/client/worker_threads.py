"""The threads in which `AsyncClient` runs code that blocks."""

from __future__ import annotations

import math
import os
import threading
from collections import deque
from collections.abc import Callable
from contextvars import Context, copy_context

from zenmesh.common.waiting import Work


class WorkerThreads:
    """Runs jobs in order, in up to `limit` daemon threads. A thread exits as soon as no job is queued."""

    def __init__(self, limit: float) -> None:
        self._limit = limit
        self._reset()
        os.register_at_fork(after_in_child=self._reset)

    def submit(self, job: Callable[[], None]) -> None:
        """Queue `job`, which must not raise. It runs with a copy of the current context variables."""
        with self._lock:
            if self._running < self._limit:
                threading.Thread(target=self._work, name="zenmesh worker", daemon=True).start()
                self._running += 1
            self._jobs.append((copy_context(), job))

    def _reset(self) -> None:
        self._lock = threading.Lock()
        self._jobs: deque[tuple[Context, Callable[[], None]]] = deque()
        self._running = 0

    def _work(self) -> None:
        while True:
            with self._lock:
                if not self._jobs:
                    self._running -= 1
                    return
                context, job = self._jobs.popleft()
            context.run(job)


# Separate pools, so that slow transfers do not delay callbacks. User code may wait for other user code.
THREADS: dict[Work, WorkerThreads] = {
    "files": WorkerThreads(8),
    "callback": WorkerThreads(8),
    "foreign": WorkerThreads(math.inf),
}
