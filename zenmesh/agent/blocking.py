"""Runs the blocking functions that are passed to `Task.step_async` in threads."""

from __future__ import annotations

import contextvars
import inspect
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NoReturn

from zenmesh.agent.waiting import running_trio

# A call that creates an asyncio future works only in the loop's thread, as in `lambda: asyncio.gather(a(), b())`.
_CREATE_FUTURES = frozenset(
    {"create_future", "create_task", "ensure_future", "gather", "run_in_executor", "shield", "wrap_future"}
)
_NO_LOOP = ("no running event loop", "There is no current event loop")
_USE_ASYNC = "step_async calls a plain function in a thread: define it with `async def` if it needs the event loop"

Outcome = Callable[[], object]  # returns a function's result, or raises its exception
Finish = Callable[[object], None]


def off_loop(function: Callable[..., object], finish: Finish | None = None) -> Callable[..., object]:
    """Return an async version of a function that may block. Any other function is returned unchanged.

    A thread cannot be cancelled, so a cancellation abandons it. With `finish`, the cancellation is delayed until the
    function has ended instead, and `finish` receives a result that can no longer be returned.
    """
    if _needs_loop(function):
        return function

    async def call(*args: object) -> object:
        job = partial(contextvars.copy_context().run, _capture, partial(function, *args))
        if trio := running_trio():
            return (await trio.to_thread.run_sync(job, abandon_on_cancel=finish is None))()
        return (await _run_in_executor(job, finish))()

    return call


def _needs_loop(function: Callable[..., object]) -> bool:
    while isinstance(function, partial):
        function = function.func
    if inspect.iscoroutinefunction(function) or getattr(function, "__module__", "") == "asyncio.tasks":
        return True
    # A longer function may use the same names to run a loop of its own, or for something else.
    is_lambda = getattr(function, "__name__", "") == "<lambda>"
    return is_lambda and not _CREATE_FUTURES.isdisjoint(function.__code__.co_names)


async def _run_in_executor(job: Callable[[], Outcome], finish: Finish | None) -> Outcome:
    import asyncio

    future = asyncio.get_running_loop().run_in_executor(None, job)
    if finish is None:
        return await future
    try:
        return await asyncio.shield(future)
    except asyncio.CancelledError:
        while not future.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait([future])
        with suppress(Exception):  # the cancellation replaces the function's exception
            finish(future.result()())
        raise


def _capture(function: Callable[[], object]) -> Outcome:
    """Call `function`. Its exception is wrapped, because a future cannot hold `StopIteration`."""
    try:
        result = function()
    except BaseException as error:
        if isinstance(error, RuntimeError) and str(error).startswith(_NO_LOOP):
            error.args = (f"{str(error).rstrip('.')}. {_USE_ASYNC}",)
        return partial(_raise, error)
    return lambda: result


def _raise(error: BaseException) -> NoReturn:
    raise error
