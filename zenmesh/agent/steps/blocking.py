"""Runs the blocking functions that are passed to `Task.step_async` in threads."""

from __future__ import annotations

import contextvars
import dis
import inspect
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from types import MemberDescriptorType, MethodType
from typing import Any, NoReturn

from zenmesh.agent.common.waiting import running_trio

Outcome = Callable[[], object]  # returns a function's result, or raises its exception
Finish = Callable[[object], None]


def off_loop(function: Callable[..., object], finish: Finish | None = None) -> Callable[..., object]:
    """Return a version of `function` that runs in a thread and returns an awaitable, unless it needs the event loop.

    A thread cannot be cancelled, so a cancellation abandons it. With `finish`, the cancellation is delayed until the
    function has ended instead, and `finish` receives a result that can no longer be returned.
    """

    async def call_in_thread(*args: object) -> object:
        job = partial(contextvars.copy_context().run, _capture, partial(function, *args))
        if trio := running_trio():
            return (await trio.to_thread.run_sync(job, abandon_on_cancel=finish is None))()
        return (await _run_in_executor(job, finish))()

    return lambda *args: (function if _needs_loop(function, args) else call_in_thread)(*args)


def _needs_loop(function: Callable[..., object], args: tuple[object, ...]) -> bool:
    """Return True for a coroutine function, an asyncio function that creates a future, or a lambda that uses one.

    A longer function is never inspected, because it may run an event loop of its own.
    """
    keywords: dict[str, object] = {}
    while isinstance(function, partial):
        args, keywords = (*function.args, *args), function.keywords | keywords
        function = function.func
    if (is_async := inspect.iscoroutinefunction(function)) or running_trio():
        return is_async
    is_lambda = inspect.isfunction(function) and function.__name__ == "<lambda>"
    if inspect.isfunction(function) and not is_lambda and not str(function.__module__).startswith("asyncio"):
        return False
    import asyncio

    loop, group = asyncio.AbstractEventLoop, getattr(asyncio, "TaskGroup", asyncio)  # new in Python 3.11
    creators = [asyncio.create_task, asyncio.ensure_future, asyncio.gather, asyncio.shield, asyncio.wrap_future]
    creators += [loop.create_future, loop.create_task, loop.run_in_executor, group.create_task]
    values = _resolve_names(function, args, keywords) if is_lambda else [function]
    return not set(map(id, creators)).isdisjoint(id(_unbind(value)) for value in values)


def _resolve_names(function: Any, args: tuple[object, ...], keywords: dict[str, object]) -> Iterator[object]:
    """Yield what the names in a function refer to, such as `a` and `a.b`, without running any of the user's code."""
    import asyncio

    code, value = function.__code__, None
    parameters = code.co_varnames[: code.co_argcount]
    scope = dict(zip(parameters[::-1], (function.__defaults__ or ())[::-1], strict=False))
    scope |= (function.__kwdefaults__ or {}) | keywords | dict(zip(parameters, args, strict=False))
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # the variable is not assigned yet
            scope[name] = cell.cell_contents
    for step in dis.get_instructions(code):
        if step.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            value = _read_attribute(value, step.argval)
        elif step.opname.startswith(("LOAD_GLOBAL", "LOAD_DEREF", "LOAD_FAST")):
            value = (function.__globals__ if step.opname == "LOAD_GLOBAL" else scope).get(step.argval)
        elif step.opname not in ("PRECALL", "PUSH_NULL", "EXTENDED_ARG"):
            gets_loop = value is asyncio.get_running_loop or value is asyncio.get_event_loop
            value = asyncio.get_running_loop() if gets_loop and step.opname.startswith("CALL") else None
        yield value


def _read_attribute(owner: object, name: str) -> object:
    """Return a stored attribute without evaluating a property. The running loop has `AbstractEventLoop`'s methods."""
    import asyncio

    if issubclass(type(owner), asyncio.AbstractEventLoop):  # any other loop is the function's own
        return getattr(asyncio.AbstractEventLoop, name, None) if owner is asyncio.get_running_loop() else None
    value = inspect.getattr_static(owner, name, None)
    if type(value) is MemberDescriptorType:  # declared in `__slots__`
        with suppress(AttributeError, TypeError):
            return value.__get__(owner)
    return value


def _unbind(value: Any) -> object:
    """Return the function behind a bound method, such as `loop.create_task`, and any other value unchanged."""
    if type(value) is not MethodType:
        return value
    return _read_attribute(value.__self__, getattr(value, "__name__", ""))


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
