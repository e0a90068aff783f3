"""Tracks when a run is waiting for a model response, or for the agent to retry after a model server error."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace

import trio

from lending.gateway.messages import UpstreamError
from lending.protocol.common.task_events import Wait

NOTICE_S = 60  # the borrower is notified if the model sends nothing for this long

SLOW = Wait(
    what="model", text="the model server has sent nothing for over a minute; a long prompt can take many minutes"
)
QUOTA_RESERVED = Wait(
    what="rate_limit",
    text="the rest of the daily quota is reserved for requests in flight. To run more requests concurrently, set"
    " max_tokens in each request, or have the lender raise the quota with `zenmesh lend TYPE --usd-per-day N` or"
    " `--tokens-per-day N`",
)


class Waits:
    """Tracks whether one run is waiting for its model, and why.

    The run waits for at most one thing at a time. `tell` is called whenever that changes.
    """

    def __init__(self, tell: Callable[[Wait], None]) -> None:
        self._tell = tell
        self._under_way = 0
        self._wait: Wait | None = None
        self._silence = trio.CancelScope()  # its deadline is the time of the next notice

    async def watch(self) -> None:
        """Report each long period without model output, until cancelled."""
        while True:
            with self._silence:
                await trio.sleep(math.inf)
            self._silence = trio.CancelScope()
            if self._under_way:
                self._set(SLOW)

    @contextmanager
    def for_quota(self) -> Iterator[None]:
        """Report that the run is waiting for the quota during this block, unless it is waiting for its model too."""
        if not self._under_way:
            self._set(QUOTA_RESERVED)
        try:
            yield
        finally:
            if self._wait == QUOTA_RESERVED:
                self._set(None)

    def begin(self) -> None:
        self._under_way += 1
        self.heard()

    def heard(self) -> None:
        """Record that the model has sent a part of an answer."""
        if self._under_way:
            self._silence.deadline = trio.current_time() + NOTICE_S
            self._set(Wait(what="model"))

    def end(self, failure: UpstreamError | None) -> None:
        """Record that a model request has ended, with the error `failure` if it failed.

        After an error from the model server, the run is still reported as waiting, because the agent will retry.
        """
        self._under_way -= 1
        if self._under_way:
            return
        if failure is None or failure.of_task:
            self._set(None)
        elif failure.rate_limit:
            pause = f"; the server requested a retry after {failure.retry_after_s} s" if failure.retry_after_s else ""
            self._set(Wait(what="rate_limit", text=failure.reason + pause))
        else:
            self._set(Wait(what="model", text=failure.reason))

    def close(self) -> None:
        """Stop reporting the run as waiting for its model. Call this when the run will make no more requests."""
        self._set(None)

    def _set(self, wait: Wait | None) -> None:
        before, self._wait = self._wait, wait
        if before is not None and (wait is None or wait.what != before.what):
            self._tell(replace(before, over=True))
        if wait is not None and wait != before:
            self._tell(wait)
