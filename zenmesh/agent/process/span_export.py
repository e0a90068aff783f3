"""Exports an attempt's spans before its outcome is reported.

After that, the node may kill the process, and a closed sandbox has no network until its next task.

The SDK's `force_flush` blocks, and retries for many seconds if the collector is down. It therefore runs in a thread,
which serves all tasks of the process. After a timeout, flushing pauses, so that an outage does not delay every task.
"""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from contextvars import Context

from zenmesh.agent.common.waiting import Changes
from zenmesh.tracing.spans import trace_api

WAIT_S = 3.0  # less than the time that the node gives a cancelled task to stop
PAUSE_S = 30.0


class SpanExport:
    """Flushes the application's tracer provider on request. Concurrent requests share one flush."""

    def __init__(self) -> None:
        self._changes = Changes()  # guards the fields below
        self._requested = 0  # the number of the latest request
        self._flushed = 0  # all requests up to this number are complete
        self._paused_until = 0.0

    def flush(self) -> None:
        """Block until the spans that have ended are exported, or for at most `WAIT_S`."""
        if number := self._request():
            self._changes.wait(lambda: self._flushed >= number, WAIT_S)
            self._pause_if_late(number)

    async def flush_async(self) -> None:
        """Like `flush`, but without blocking the event loop."""
        if number := self._request():
            await self._changes.wait_async(lambda: self._flushed >= number, WAIT_S)
            self._pause_if_late(number)

    def _request(self) -> int:
        """Return the number of a new request, or 0 if the SDK has to export on its own schedule."""
        with self._changes:
            if time.monotonic() < self._paused_until:
                return 0
            if self._flushed == self._requested:
                try:
                    Context().run(threading.Thread(target=self._run, daemon=True).start)  # on behalf of no task
                except RuntimeError:  # the process has too many threads
                    return 0
            self._requested += 1
            return self._requested

    def _pause_if_late(self, number: int) -> None:
        with self._changes:
            if self._flushed < number:
                self._paused_until = time.monotonic() + PAUSE_S

    def _run(self) -> None:
        while True:
            with self._changes:
                number = self._requested
            with suppress(Exception):  # the SDK logs export errors, and `force_flush` is not part of the API
                trace_api().get_tracer_provider().force_flush()
            with self._changes:
                self._flushed = number
                if number == self._requested:
                    return


EXPORT = SpanExport()
