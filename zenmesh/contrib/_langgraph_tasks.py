"""Runs the `@task` functions of LangGraph's functional API as steps.

They are where such a program keeps its side effects, because LangGraph does not repeat them when it resumes a thread.
A replay starts before their checkpoints, so it needs their results in steps.
"""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Any

from langchain_core.runnables import ensure_config
from langgraph._internal._runnable import is_async_callable
from langgraph.errors import GraphBubbleUp
from langgraph.func import _TaskFunction
from langgraph.runtime import get_runtime

from zenmesh.agent.common.waiting import run_blocking
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.contrib._closures import collect_variables
from zenmesh.contrib._langgraph_checkpoints import digest_data
from zenmesh.contrib._langgraph_stores import read_memory
from zenmesh.contrib._objects import register_package
from zenmesh.contrib._results import decode_result, encode_result
from zenmesh.contrib._shared_state import restore_changes
from zenmesh.contrib._steps import Paused, is_upgraded, run_numbered
from zenmesh.contrib._unrestored import snapshot_restorable, watch_unrestored

_STATE = "zenmesh_task_state"  # the attribute of a function's exception that has its changes


def install() -> None:
    """Wrap the method that calls a `@task` function."""
    call = _TaskFunction.__call__

    @wraps(call)
    def call_in_step(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        if CURRENT_TASK.get() is None:
            return call(self, *args, **kwargs)
        if "_zenmesh_copy" not in vars(self):  # LangGraph caches each function forever
            durable = copy.copy(self)
            durable.func, self._zenmesh_copy = _wrap(self.func), durable
        return call(self._zenmesh_copy, *args, **kwargs)

    _TaskFunction.__call__ = call_in_step


def _wrap(function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    async def run_async(*args: Any, **kwargs: Any) -> Any:
        return await _run(function, (args, kwargs), lambda: function(*args, **kwargs), is_async=True)

    @wraps(function)
    def run(*args: Any, **kwargs: Any) -> Any:
        async def call() -> Any:
            return function(*args, **kwargs)

        return run_blocking(_run(function, (args, kwargs), call, is_async=False))

    return run_async if is_async_callable(function) else run


async def _run(function: Any, arguments: Any, call: Callable[[], Awaitable[Any]], *, is_async: bool) -> Any:
    task, node, runtime = CURRENT_TASK.get(), ensure_config()["metadata"], get_runtime()
    if task is None or await is_upgraded(task, is_async=is_async):
        return await call()
    register_package(function)
    name, (args, kwargs) = node["langgraph_node"], arguments
    kwargs = {key: value for key, value in kwargs.items() if key not in ("config", "previous", "runtime")}  # injected
    shared = {"context": runtime.context, "arguments": (args, kwargs), **read_memory(runtime.store)}
    variables = collect_variables(function, shared)
    outcomes: list[Any] = []

    async def perform() -> object:
        find_lost = watch_unrestored(before := snapshot_restorable(variables), None)

        def describe() -> dict[str, object]:
            return {"changes": before.describe_changes(before.find_changed()), "lost": find_lost()}

        try:
            outcomes.append(await call())
        except GraphBubbleUp as error:
            outcomes.append(error)
            raise Paused from None
        except Exception as error:
            outcomes.append(error)
            vars(error)[_STATE] = describe()
            raise
        return {"result": encode_result(outcomes[0]), **describe()}

    try:
        record = await run_numbered(task, f"task:{name}", digest_data((args, kwargs)), perform, is_async=is_async)
    except Paused:
        raise outcomes[0] from None
    except Exception as error:
        if not outcomes and _STATE in vars(error):
            restore_changes(snapshot_restorable(variables), vars(error)[_STATE], name)
        raise
    if outcomes:
        return outcomes[0]
    restore_changes(snapshot_restorable(variables), record, name)
    return decode_result(f"the function {name!r}", record["result"])
