"""Deadlines, and the functions through which the client waits.

The client's logic is synchronous code that waits only through this module. For `Client`, these functions block the
thread. For `AsyncClient`, they suspend the call and let the event loop run (see `zenmesh.client.async_call`). If an
asynchronous caller is cancelled, they raise `Abandoned`.
"""

from __future__ import annotations

import functools
import math
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Generic, Literal, ParamSpec, Protocol, TypeVar

from zenmesh.common.option_names import rewording_errors
from zenmesh.errors import WaitTimeout

if TYPE_CHECKING:
    import socket

GRACE_S = 5.0  # how long a cancelled call waits for each response that its cleanup needs
_CHECK_S = 0.1  # how often a blocked thread checks whether its asynchronous caller was cancelled

abandoned: ContextVar[threading.Event] = ContextVar("abandoned")
run_in_loop: ContextVar[Callable[[Awaitable[Any]], Any]] = ContextVar("run_in_loop")
caller_deadline: ContextVar[Deadline] = ContextVar("caller_deadline")
async_call: ContextVar[AsyncWaits] = ContextVar("async_call")
_grace: ContextVar[_Grace | None] = ContextVar("grace")
_NEVER = threading.Event()

P = ParamSpec("P")
T = TypeVar("T")
Work = Literal["files", "callback", "foreign"]
Schedule = Callable[[Callable[[], None]], object]  # runs a callback in an event loop; any thread may call it
Waiter = tuple[Schedule | None, Callable[[], None]]  # a waiter's event loop, if any, and the callback that wakes it


class Abandoned(BaseException):
    """Raised to stop synchronous code whose asynchronous caller was cancelled."""


class _Grace:
    """The time for which a request continues after its caller is cancelled."""

    def __init__(self, applies: bool) -> None:
        self.applies = applies
        self._deadline: Deadline | None = None

    def is_over(self) -> bool:
        self._deadline = self._deadline or Deadline(GRACE_S)
        return not (self.applies and self._deadline.left_s)


class Signal:
    """An event that any thread can set. One thread or coroutine at a time can wait for it, with `wait_for`."""

    waiter: Waiter | None = None
    _is_set = False

    def is_set(self) -> bool:
        return self._is_set

    def set(self, woken: list[Waiter] | None = None) -> None:
        """Set the signal. With `woken`, add its waiter to that list for `wake_all`, instead of waking it."""
        self._is_set = True
        if (waiter := self.waiter) is not None:
            wake_all([waiter]) if woken is None else woken.append(waiter)

    def clear(self) -> None:
        self._is_set = False

    def wait(self, seconds: float) -> None:
        """Block this thread until the signal is set, or for `seconds`."""
        self.waiter = None, (event := threading.Event()).set
        try:
            if not self._is_set:
                event.wait(seconds)
        finally:
            self.waiter = None


def wake_all(waiters: Iterable[Waiter]) -> None:
    """Wake threads and coroutines, with one system call for each event loop."""
    by_loop: dict[Schedule | None, list[Callable[[], None]]] = {}
    for schedule, callback in waiters:
        by_loop.setdefault(schedule, []).append(callback)
    for schedule, callbacks in by_loop.items():

        def call_all(callbacks: list[Callable[[], None]] = callbacks) -> None:
            for callback in callbacks:
                callback()

        with suppress(RuntimeError):  # the loop has closed
            call_all() if schedule is None else schedule(call_all)


class Outcome(Signal, Generic[T]):
    """A signal that carries a value or an exception."""

    _value: T
    _error: BaseException | None = None

    def succeed(self, value: T, woken: list[Waiter] | None = None) -> None:
        self._value = value
        self.set(woken)

    def fail(self, error: BaseException) -> None:
        self._error = error
        self.set()

    def capture(self, work: Callable[[], T]) -> None:
        try:
            self.succeed(work())
        except BaseException as error:
            self.fail(error)

    def unwrap(self) -> T:
        if self._error is not None:
            raise self._error
        return self._value


class AsyncWaits(Protocol):
    """The waits of one `AsyncClient` call. Each may return early."""

    undo: list[Callable[[], object]]  # run if the call is cancelled
    on_suspend: list[Callable[[], object]]  # run if an iterator's consumer stops waiting for the next item
    after_turn: list[Callable[[], object]]  # run once the other coroutines that are ready have run

    def is_current(self) -> bool: ...
    def wait_for(self, signal: Signal, seconds: float) -> None: ...
    def wait_for_socket(self, sock: socket.socket, writable: bool, seconds: float) -> None: ...
    def run_in_thread(self, work: Callable[[], T], kind: Work) -> T: ...
    def call_back(self, callback: Callable[[], object], in_loop: bool) -> Any: ...


def current_call() -> AsyncWaits | None:
    """Return the `AsyncClient` call that is running this code, or None if the code may block its thread."""
    call = async_call.get(None)
    return call if call is not None and call.is_current() else None


def pause(seconds: float = 0) -> None:
    """Sleep. Raises Abandoned as soon as the asynchronous caller is cancelled."""
    if not seconds:
        _check_caller()
    elif current_call() is None:
        caller = abandoned.get(_NEVER)  # a forked child could inherit the lock of a shared event
        if (threading.Event() if caller is _NEVER else caller).wait(seconds):
            raise Abandoned
    else:
        token = _grace.set(None)  # a cancelled call never sleeps, even during its cleanup
        try:
            wait_for(Signal(), seconds)
        finally:
            _grace.reset(token)


def wait_for(signal: Signal, seconds: float = math.inf) -> bool:
    """Wait until `signal` is set. Return False if `seconds` pass first."""
    call, end = current_call(), _now() + seconds
    while not signal.is_set():
        step_s = _next_step(call, end)
        if step_s <= 0:
            return False
        if call is None:
            signal.wait(step_s)
        else:
            call.wait_for(signal, step_s)
            _check_caller()
    return True


def use_socket(sock: socket.socket, operation: Callable[[], T], seconds: float, *, writes: bool = False) -> T:
    """Return the result of `operation`, which reads from or writes to `sock`. Raises TimeoutError after `seconds`."""
    call, end = current_call(), _now() + seconds
    is_cancellable = async_call.get(None) is not None  # other abandoned threads complete a quick request
    while True:
        step_s = _next_step(call, end) if is_cancellable else end - _now()
        sock.settimeout(max(0.001, step_s) if call is None else 0)
        with suppress(BlockingIOError, TimeoutError):
            return operation()
        if step_s <= 0:
            raise TimeoutError
        if call is not None:
            call.wait_for_socket(sock, writes, step_s)


def _next_step(call: AsyncWaits | None, end: float) -> float:
    """Return how long to wait before checking the caller and the time again. Raises Abandoned."""
    _check_caller()
    caller = abandoned.get(_NEVER)
    polls = caller.is_set() or (call is None and caller is not _NEVER)
    return min(end - _now(), _CHECK_S if polls else 3600)


def _check_caller() -> None:
    if abandoned.get(_NEVER).is_set() and ((grace := _grace.get(None)) is None or grace.is_over()):
        raise Abandoned


def blocking(function: Callable[P, T]) -> Callable[P, T]:
    """Mark a function that uses files or subprocesses. `AsyncClient` runs it in a worker thread."""

    @functools.wraps(function)
    def run(*args: P.args, **kwargs: P.kwargs) -> T:
        call, work = current_call(), functools.partial(function, *args, **kwargs)
        with rewording_errors():
            return work() if call is None else call.run_in_thread(work, "files")

    return run


def run_foreign(work: Callable[[], T]) -> T:
    """Run user code that may block indefinitely. `AsyncClient` gives it a thread, and abandons that if cancelled."""
    call = current_call()
    return work() if call is None else call.run_in_thread(work, "foreign")


def call_back(callback: Callable[..., object], *args: object, in_loop: bool = False) -> Any:
    """Call a user's callback, and return its result.

    `AsyncClient` awaits an async callback. It runs a plain one in a worker thread, unless `in_loop` is set.
    """
    call = current_call()
    return resolve(callback(*args)) if call is None else call.call_back(functools.partial(callback, *args), in_loop)


def finishing(request: Callable[[], T], *, only_if_sent: bool = False) -> T:
    """Make a request even if the asynchronous caller is cancelled, but then for only `GRACE_S`, without retrying."""
    token = _grace.set(_Grace(applies=not only_if_sent))
    try:
        return request()
    finally:
        _grace.reset(token)


def begin_sending() -> None:
    """Record that a transport is about to send a request. Raises Abandoned if that request is no longer wanted."""
    if async_call.get(None) is not None:
        _check_caller()
        if (grace := _grace.get(None)) is not None:
            grace.applies = True


def undo_if_cancelled(create: Callable[[], T], undo: Callable[[T], object]) -> T:
    """Return the result of `create`. If the `AsyncClient` call is cancelled, pass that result to `undo`.

    A cancelled call returns nothing, so its caller could not release what the call has created.
    """
    if (call := async_call.get(None)) is None:
        return create()
    created = finishing(create, only_if_sent=True)
    call.undo.append(lambda: undo(created))
    return created


def keep_if_cancelled() -> None:
    """Keep what this `AsyncClient` call has created so far, even if the call is cancelled later."""
    if (call := async_call.get(None)) is not None:
        call.undo.clear()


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
    s". `why`, if set, is appended to it.
    """

    def __init__(self, timeout: float | None = None, what: str = "") -> None:
        self._timeout = math.inf if timeout is None else timeout
        self._end = _now() + self._timeout
        self.what, self.why = what, ""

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
            raise WaitTimeout(f"{self.what} within {self._timeout:g} s" + (self.why and f": {self.why}"))
        pause(min(seconds, self.left_s))
