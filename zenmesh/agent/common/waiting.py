"""Waiting for shared state from threads, asyncio and trio, without importing either event loop in advance."""

from __future__ import annotations

import inspect
import sys
import threading
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, NamedTuple, TypeVar, cast

from zenmesh.forking import new_lock

SETTLE_TURNS = 50  # of an event loop that does not become idle

T = TypeVar("T")


async def resolve_awaitable(value: object) -> object:
    """Await `value` until the result is no longer awaitable."""
    while inspect.isawaitable(value):
        value = await value
    return value


def running_trio() -> Any:
    """Return the trio module if the caller is a trio task, otherwise None."""
    if (trio := sys.modules.get("trio")) is not None:
        with suppress(AttributeError, RuntimeError):  # another thread may be in the middle of importing it
            trio.lowlevel.current_task()
            return trio
    return None


def running_asyncio() -> Any:
    """Return this thread's running asyncio loop, or None."""
    get_loop = getattr(sys.modules.get("asyncio"), "_get_running_loop", None)  # it may be half imported
    return get_loop and get_loop()


def is_cancellation(error: BaseException) -> bool:
    asyncio, trio = sys.modules.get("asyncio"), sys.modules.get("trio")
    return isinstance(error, (getattr(asyncio, "CancelledError", ()), getattr(trio, "Cancelled", ())))


def count_cancellations() -> int:
    """Return how often the calling asyncio task has been cancelled. Trio repeats a cancellation that is caught."""
    task = running_asyncio() and sys.modules["asyncio"].current_task()
    return task.cancelling() if hasattr(task, "cancelling") else 0  # it is new in Python 3.11


class _Settling:
    """The coroutines of one asyncio loop that are in `settle`."""

    def __init__(self) -> None:
        self.count = 0
        self.by_task: Counter[object] = Counter()
        self.released: set[object] = set()  # the tasks that have not run since the loop was last idle


_settling: dict[object, _Settling] = {}  # by loop


async def settle(task: object) -> None:
    """Let the other coroutines of the event loop run until they all wait, or for a fixed number of turns.

    `task` identifies the caller's attempt. An idle loop releases one caller from each: if it released only one in
    total, the others would have to wait for each other's reactions.
    """
    if trio := running_trio():
        for _ in range(SETTLE_TURNS):
            await trio.lowlevel.checkpoint()
        return
    import asyncio

    loop = asyncio.get_running_loop()
    ready = getattr(loop, "_ready", None)  # asyncio's queue of callbacks. Reading it only saves time
    settling = _settling.get(loop) or _settling.setdefault(loop, _Settling())
    settling.count += 1
    settling.by_task[task] += 1
    try:
        for _ in range(SETTLE_TURNS):
            await asyncio.sleep(0)
            if task in settling.released:
                return
            if ready is not None and len(ready) < settling.count:
                settling.released = set(settling.by_task)
                return
    finally:
        settling.released.discard(task)
        settling.count -= 1
        settling.by_task[task] -= 1
        if not settling.by_task[task]:
            del settling.by_task[task]
        if not settling.count:
            del _settling[loop]


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that blocks its thread instead of suspending."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return cast("T", stop.value)
    raise AssertionError("unreachable: the blocking version of a method must never await")


def thread_safe(callback: Callable[[], object]) -> Callable[[], None]:
    """Return a function that any thread can call to run `callback` in the current event loop."""
    if trio := running_trio():
        schedule = trio.lowlevel.current_trio_token().run_sync_soon
    else:
        import asyncio

        loop, thread = asyncio.get_running_loop(), threading.get_ident()

        def schedule(callback: Callable[[], object]) -> None:
            is_awake = threading.get_ident() == thread and asyncio.current_task(loop)  # unlike in a signal handler
            (loop.call_soon if is_awake else loop.call_soon_threadsafe)(callback)

    def call() -> None:
        with suppress(RuntimeError):  # the loop has closed
            schedule(callback)

    return call


def end_wait(event: Any) -> None:
    """The callback of this module's timers, by which a dry run tells them from the function's own."""
    event.set()


def _new_event() -> Any:
    return (running_trio() or sys.modules["asyncio"]).Event()


async def _wait_for_event(event: Any, seconds: float | None) -> None:
    if trio := running_trio():
        with trio.move_on_after(float("inf") if seconds is None else seconds):
            await event.wait()
        return
    import asyncio

    timer = None if seconds is None else asyncio.get_running_loop().call_later(seconds, end_wait, event)
    try:
        await event.wait()
    finally:
        if timer is not None:
            timer.cancel()


class Changes:
    """A lock for state that is shared between threads.

    Releasing the lock wakes all threads and async tasks that are waiting for the state to change. A wait of
    which a task can have many must therefore use a `Signal` or `Attempt.pause` instead of the task's lock.
    """

    def __init__(self) -> None:
        self._lock = new_lock()
        self._condition: threading.Condition | None = None  # most never have a waiting thread
        self._waiting_threads = 0
        self._wakers: dict[Callable[[], None], None] = {}

    def __enter__(self) -> None:
        self._lock.acquire()

    def __exit__(self, *error: object) -> None:
        if self._waiting_threads and self._condition is not None:
            self._condition.notify_all()
        while self._wakers:
            self._wakers.popitem()[0]()
        self._lock.release()

    def notify(self) -> None:
        """Wake the waiters, after a change that needed no lock."""
        with self:
            pass

    def wait(self, is_ready: Callable[[], object], timeout: float | None = None) -> None:
        """Block until the `is_ready` callback returns true or the timeout expires.

        The callback runs with the lock held.
        """
        with self._lock:
            self._condition = self._condition or threading.Condition(self._lock)
            self._waiting_threads += 1
            try:
                self._condition.wait_for(is_ready, timeout)
            finally:
                self._waiting_threads -= 1

    async def wait_async(self, is_ready: Callable[[], object], seconds: float | None = None) -> None:
        """Like `wait`, but without blocking the event loop."""
        with self._lock:
            if is_ready():
                return
        clock = trio.current_time if (trio := running_trio()) else running_asyncio().time
        deadline = None if seconds is None else clock() + seconds
        while True:
            wake = thread_safe((event := _new_event()).set)
            with self._lock:
                if is_ready():
                    return
                self._wakers[wake] = None
            try:
                await _wait_for_event(event, None if deadline is None else max(0, deadline - clock()))
            finally:
                with self._lock:
                    self._wakers.pop(wake, None)
            with self._lock:
                if (deadline is not None and clock() >= deadline) or is_ready():
                    return


class Runner(NamedTuple):
    """How a method of `Task` waits: by blocking its thread, or in an event loop.

    The blocking and the async version of a method share their coroutines, which suspend only inside a runner.
    """

    blocks: bool
    resolve: Callable[[object], Awaitable[object]] = (
        resolve_awaitable  # turns what a function returned into its result
    )
    adapt: Callable[..., Callable[..., object]] = lambda function, finish=None: function  # like `off_loop`

    async def wait(self, changes: Changes, is_ready: Callable[[], object], seconds: float | None = None) -> None:
        if self.blocks:
            changes.wait(is_ready, seconds)
        else:
            await changes.wait_async(is_ready, seconds)


def blocks_loop(runner: Runner) -> bool:
    """Return True if waiting would block an event loop."""
    return runner.blocks and bool(running_asyncio() or running_trio())


class Signal:
    """Wakes a single waiter, in any thread or event loop."""

    def __init__(self) -> None:
        self._is_set = False
        self._wake: Callable[[], None] | None = None

    def set(self) -> None:
        if not self._is_set:
            self._is_set = True  # first, because the waiter sets `_wake` before it reads this
            if (wake := self._wake) is not None:
                wake()

    async def wait(self, runner: Runner, seconds: float | None = None) -> bool:
        """Wait until the signal is set, and clear it. Return False if `seconds` have passed instead."""
        try:
            if runner.blocks:
                self._wake = (changes := Changes()).notify
                changes.wait(lambda: self._is_set, seconds)
            elif not self._is_set:
                event = _new_event()
                self._wake = thread_safe(lambda: self._is_set and event.set())  # an earlier `set` may call it late
                if not self._is_set:
                    await _wait_for_event(event, seconds)
        finally:
            self._wake = None
        was_set, self._is_set = self._is_set, False
        return was_set
