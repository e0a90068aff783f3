"""Deadlines and interruptible sleeps. A wait in an `AsyncClient` worker thread ends when its caller is cancelled."""

from __future__ import annotations

import math
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any, TypeVar

from zenmesh.errors import WaitTimeout

abandoned: ContextVar[threading.Event] = ContextVar("abandoned")
run_in_loop: ContextVar[Callable[[Awaitable[Any]], Any]] = ContextVar("run_in_loop")
caller_deadline: ContextVar[Deadline] = ContextVar("caller_deadline")
_NEVER = threading.Event()

T = TypeVar("T")


class Abandoned(BaseException):
    """Raised to stop a thread whose asynchronous caller was cancelled."""


def pause(seconds: float = 0) -> None:
    """Sleep. Raises Abandoned as soon as this thread's asynchronous caller is cancelled."""
    if abandoned.get(_NEVER).wait(seconds):
        raise Abandoned


def shielded(work: Callable[[], T]) -> T:
    """Run `work` to completion, even if this thread's asynchronous caller is cancelled in the meantime."""
    token = abandoned.set(_NEVER)
    try:
        return work()
    finally:
        abandoned.reset(token)


def resolve(value: Any, async_variant: str = "AsyncClient") -> Any:
    """Return the result of a user's callback, awaiting `value` first if it is awaitable.

    Async callbacks are supported only in the async API. In the synchronous API, an awaitable `value` raises a
    TypeError that tells the user to switch to the API named by `async_variant`.
    """
    while isinstance(value, Awaitable):
        if (run := run_in_loop.get(None)) is None:
            getattr(value, "close", lambda: None)()
            raise TypeError(f"a callback returned an awaitable: use a plain function, or {async_variant}")
        value = run(value)
    return value


def _now() -> float:
    """Return the monotonic time. It keeps advancing even if a test library like freezegun freezes the clock."""
    return time.clock_gettime(time.CLOCK_MONOTONIC) if sys.platform == "linux" else time.monotonic()


class Deadline:
    """The deadline for a caller's `timeout`.

    `what` is the start of the timeout message. For example, "no message arrived" becomes "no message arrived within 5
    s".
    """

    def __init__(self, timeout: float | None = None, what: str = "") -> None:
        self._timeout = math.inf if timeout is None else timeout
        self._end = _now() + self._timeout
        self._what = what

    @property
    def left_s(self) -> float:
        return max(0.0, self._end - _now())

    def run(self, work: Callable[[], T]) -> T:
        """Run `work` with this deadline as `caller_deadline`, for transports that would otherwise wait forever."""
        token = caller_deadline.set(self)
        try:
            return work()
        finally:
            caller_deadline.reset(token)

    def pause(self, seconds: float = 0) -> None:
        """Sleep, but not past the deadline. Raises WaitTimeout if the deadline has already passed."""
        if not self.left_s:
            raise WaitTimeout(f"{self._what} within {self._timeout:g} s")
        pause(min(seconds, self.left_s))
