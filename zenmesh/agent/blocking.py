"""Runs the blocking functions that are passed to `Task.step_async` in threads."""

from __future__ import annotations

import contextvars
import dis
import inspect
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, NoReturn

from zenmesh.agent.waiting import running_trio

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
    """Return True for a coroutine function, an asyncio function that creates a future, or a lambda that uses one.

    A longer function is never inspected, because it may run an event loop of its own.
    """
    while isinstance(function, partial):
        function = function.func
    if inspect.iscoroutinefunction(function) or running_trio():
        return inspect.iscoroutinefunction(function)
    import asyncio

    loop, group = asyncio.AbstractEventLoop, getattr(asyncio, "TaskGroup", asyncio)  # new in Python 3.11
    creators = [asyncio.create_task, asyncio.ensure_future, asyncio.gather, asyncio.shield, asyncio.wrap_future]
    creators += [loop.create_future, loop.create_task, loop.run_in_executor, group.create_task]
    is_lambda = inspect.isfunction(function) and function.__name__ == "<lambda>"
    return not set(map(id, creators)).isdisjoint(map(id, _resolve_names(function) if is_lambda else [function]))


def _resolve_names(function: Any) -> Iterator[object]:
    """Yield what the names in a function refer to, such as `a` and `a.b`, without running any of the user's code."""
    import asyncio

    code, value = function.__code__, None
    scope = dict(zip(code.co_varnames[: code.co_argcount][::-1], (function.__defaults__ or ())[::-1], strict=False))
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # the variable is not assigned yet
            scope[name] = cell.cell_contents
    for step in dis.get_instructions(code):
        if step.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            owner = asyncio.AbstractEventLoop if issubclass(type(value), asyncio.AbstractEventLoop) else value
            value = inspect.getattr_static(owner, step.argval, None)
        elif step.opname.startswith(("LOAD_GLOBAL", "LOAD_DEREF", "LOAD_FAST")):
            value = (function.__globals__ if step.opname == "LOAD_GLOBAL" else scope).get(step.argval)
        elif step.opname not in ("PRECALL", "PUSH_NULL", "EXTENDED_ARG"):
            gets_loop = value is asyncio.get_running_loop or value is asyncio.get_event_loop
            value = asyncio.AbstractEventLoop if gets_loop and step.opname.startswith("CALL") else None
        yield value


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
        return partial(_raise, error)
    return lambda: result


def _raise(error: BaseException) -> NoReturn:
    raise error
