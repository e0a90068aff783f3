"""Confines the context variables that a task sets to that task.

An async function runs in an asyncio or trio task of its own, which has its own context. A plain function and the jobs
of a thread pool would otherwise use the context of a thread that serves later tasks too.
"""

from __future__ import annotations

import inspect
import threading
from collections.abc import Awaitable, Callable
from contextvars import Context, ContextVar, copy_context
from functools import cache, wraps
from typing import Any, cast

from zenmesh.agent.current import CURRENT_TASK
from zenmesh.agent.task import Task


def call_in_own_context(function: Callable[..., object], *args: object) -> object:
    """Call a function in a copy of the current context. If it returns a coroutine, that keeps its variables."""
    __tracebackhide__ = True
    context, before = copy_context(), copy_context()
    value = context.run(function, *args)
    changed = {one: item for one, item in context.items() if one not in before or before[one] is not item}
    return _await_with(changed, value) if changed and inspect.iscoroutine(value) else value


async def _await_with(variables: dict[ContextVar[Any], object], pending: Awaitable[object]) -> object:
    __tracebackhide__ = True
    for variable, value in variables.items():
        variable.set(value)
    return await pending


@cache
def isolate_thread_pools() -> None:
    """Patch `ThreadPoolExecutor`, so that each task has its own copy of a thread's context. This is idempotent."""
    from concurrent.futures import ThreadPoolExecutor

    submit = ThreadPoolExecutor.submit

    @wraps(cast(Any, submit))
    def submit_for_task(executor: Any, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        if type(executor).__name__ == "InterpreterPoolExecutor":
            return submit(executor, function, *args, **kwargs)  # its jobs are pickled
        task = CURRENT_TASK.get()
        return submit(executor, lambda: _context_for(task).run(function, *args, **kwargs))

    ThreadPoolExecutor.submit = submit_for_task  # type: ignore[method-assign]


def _context_for(task: Task | None) -> Context:
    """Return a task's copy of this thread's context, which has only what the pool's initializer has set."""
    if task is None:
        return copy_context()
    return task._thread_contexts.setdefault(threading.current_thread(), copy_context())
