"""The parts of a task's behavior that `zenmesh.testing` overrides, such as sleeps and calls of steps."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager, nullcontext

from zenmesh.agent.attempt.lifetime import Attempt
from zenmesh.agent.attempt.step_reports import STEP_REPORTER, Try
from zenmesh.agent.common.waiting import Runner

_WATCHDOG_S = 1.0  # the process exits this long after an action's timeout, if the node has not killed it by then


class Hooks:
    """The behaviour on a real node."""

    idle_s = 1.0  # how long a task waits before it is suspended; long enough for a program to answer
    patience_s = 5.0  # how long a replay waits for the function to ask for the next recorded step

    async def sleep(self, attempt: Attempt, seconds: float, runner: Runner) -> None:
        """Sleep without freeing the slot. Raises `Interrupted` as soon as the task must stop."""
        await attempt.pause(runner, seconds)
        attempt.check()

    def running_step(self, name: str, runner: Runner, *, once: bool) -> AbstractAsyncContextManager[None]:
        """Return a context manager around the call of a step's function."""
        return nullcontext()

    def reporting(self, attempt: Attempt, one: Try) -> AbstractContextManager[None]:
        """Return a context manager around a try of a step, which tells the node if it is slow or a retry."""
        return STEP_REPORTER.track(attempt, one)

    async def before_happened(self, key: str, runner: Runner) -> None:
        """Called before the `happened` callback of a once-only action."""

    def call_action(self, key: str, action: Callable[[], object]) -> object:
        return action()

    def note_opaque_argument(self, name: str, value: object) -> None:
        """Called for an argument of a step that has no JSON form, and therefore cannot be compared."""

    @contextmanager
    def enforce(self, timeout: float | None) -> Iterator[None]:
        """Exit the process if a once-only action takes longer than `timeout`, plus a grace period.

        This is a fallback. The node normally enforces the timeout, but the node may hang.
        """
        if timeout is None:
            yield
            return
        timer = threading.Timer(timeout + _WATCHDOG_S, os._exit, (1,))
        timer.daemon = True
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
