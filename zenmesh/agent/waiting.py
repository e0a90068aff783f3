"""Waiting for shared state from threads, asyncio and trio, without importing either event loop in advance."""

from __future__ import annotations

import inspect
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any


async def resolve_awaitable(value: object) -> object:
    """Await `value` until the result is no longer awaitable."""
    while inspect.isawaitable(value):
        value = await value
    return value


def running_trio() -> Any:
    """Return the trio module if the caller is a trio task, otherwise None."""
    if (trio := sys.modules.get("trio")) is not None:
        with suppress(RuntimeError):
            trio.lowlevel.current_task()
            return trio
    return None


def thread_safe(callback: Callable[[], object]) -> Callable[[], None]:
    """Return a function that any thread can call to run `callback` in the current event loop."""
    if trio := running_trio():
        schedule = trio.lowlevel.current_trio_token().run_sync_soon
    else:
        import asyncio

        schedule = asyncio.get_running_loop().call_soon_threadsafe

    def call() -> None:
        with suppress(RuntimeError):  # the loop has closed
            schedule(callback)

    return call


async def _wait_for_event(event: Any, seconds: float | None) -> None:
    if trio := running_trio():
        with trio.move_on_after(float("inf") if seconds is None else seconds):
            await event.wait()
        return
    import asyncio

    timer = None if seconds is None else asyncio.get_running_loop().call_later(seconds, event.set)
    try:
        await event.wait()
    finally:
        if timer is not None:
            timer.cancel()


class Changes:
    """A lock for state that is shared between threads.

    Releasing the lock wakes all threads and async tasks that are waiting for the state to change.
    """

    def __init__(self) -> None:
        self._condition = threading.Condition()
        self._wakers: list[Callable[[], None]] = []

    def __enter__(self) -> None:
        self._condition.acquire()

    def __exit__(self, *error: object) -> None:
        self._condition.notify_all()
        while self._wakers:
            self._wakers.pop()()
        self._condition.release()

    def wait(self, is_ready: Callable[[], object], timeout: float | None = None) -> None:
        """Block until the `is_ready` callback returns true or the timeout expires.

        The callback runs with the lock held.
        """
        with self._condition:
            self._condition.wait_for(is_ready, timeout)

    async def wait_async(self, is_ready: Callable[[], object], seconds: float | None = None) -> None:
        """Like `wait`, but without blocking the event loop."""
        if trio := running_trio():
            new_event, clock = trio.Event, trio.current_time
        else:
            import asyncio

            new_event, clock = asyncio.Event, asyncio.get_running_loop().time
        deadline = None if seconds is None else clock() + seconds
        while True:
            wake = thread_safe((event := new_event()).set)
            with self._condition:
                if is_ready():
                    return
                self._wakers.append(wake)
            try:
                await _wait_for_event(event, None if deadline is None else max(0, deadline - clock()))
            finally:
                with self._condition, suppress(ValueError):
                    self._wakers.remove(wake)
            if deadline is not None and clock() >= deadline:
                return
