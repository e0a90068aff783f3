"""Runs the `@task` functions of LangGraph's functional API as steps.

They are where such a program keeps its side effects, because LangGraph does not repeat them when it resumes a thread.
A replay starts before their checkpoints, so it needs their results in steps.
"""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from typing import Any

from langchain_core.runnables import ensure_config
from langgraph._internal._runnable import is_async_callable
from langgraph.errors import GraphBubbleUp
from langgraph.func import _TaskFunction
from langgraph.runtime import get_runtime

from zenmesh.agent.attempt.suspension import ENCLOSING_STEPS
from zenmesh.agent.common.waiting import run_blocking
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.codes import Code
from zenmesh.contrib._closures import collect_variables
from zenmesh.contrib._langgraph_checkpoints import digest_data
from zenmesh.contrib._langgraph_stores import read_memory
from zenmesh.contrib._objects import register_package
from zenmesh.contrib._results import decode_result, encode_result
from zenmesh.contrib._shared_state import restore_changes
from zenmesh.contrib._snapshots import Snapshot
from zenmesh.contrib._steps import Paused, attempt_local, is_upgraded, run_numbered, warn
from zenmesh.contrib._unrestored import snapshot_restorable, watch_unrestored
from zenmesh.forking import new_lock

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
    digest, peers = digest_data((args, kwargs)), attempt_local(task, (_Peers, ENCLOSING_STEPS.get()), _Peers)

    async def perform() -> object:
        with peers.track(name, digest, variables) as describe:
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
        record = await run_numbered(task, f"task:{name}", digest, perform, is_async=is_async)
    except Paused:
        raise outcomes[0] from None
    except Exception as error:
        if not outcomes and (_STATE in vars(error) or hasattr(type(error), _STATE)):  # the latter if it was too large
            peers.restore(name, variables, vars(error).get(_STATE, {"changes": [], "lost": ["its variables"]}))
        raise
    if outcomes:
        return outcomes[0]
    peers.restore(name, variables, record)
    return decode_result(f"the function {name!r}", record["result"])


class _Peers:
    """Functions that run concurrently, often in threads. The first to finish stores their shared changes."""

    def __init__(self) -> None:
        self._lock = new_lock()
        self._running: dict[tuple[str, object], Snapshot] = {}  # without the changes that each has to store
        self._included: set[str] = set()  # the calls whose changes may be part of a restored record

    @contextmanager
    def track(
        self, name: str, digest: str, variables: dict[str, object]
    ) -> Iterator[Callable[[], dict[str, object]]]:
        """Yield a function that describes a call's changes."""
        own = f"{name}:{digest}", object()
        with self._lock:
            unstored = {key: node for other in self._running.values() for key, node in other.nodes.items()}
            self._running[own] = snapshot_restorable(variables).retake(unstored)
            find_lost = watch_unrestored(self._running[own], None)

        def describe() -> dict[str, object]:
            with self._lock:
                before = self._running.pop(own)
                while True:
                    after, changes = before.retake(), before.describe_changes(changed := before.find_changed())
                    if not after.find_changed():  # by another thread
                        break
                others = [key for key, other in self._running.items() if other.nodes.keys() & changed]
                for key in others:
                    self._running[key] = self._running[key].retake(self._running[key].nodes | after.nodes)
            if changed and own[0] in self._included:
                problem = f"the function {name!r} was interrupted, and may have changed a shared variable twice"
                warn(Code.TOOL_CHANGE_LOST, f"{problem}. Return the value instead")
            return {"changes": changes, "lost": find_lost(), "others": [call for call, _ in others]}

        try:
            yield describe
        finally:
            with self._lock:
                self._running.pop(own, None)

    def restore(self, name: str, variables: dict[str, object], record: dict[str, Any]) -> None:
        with self._lock:
            self._included.update(record.get("others", ()))
            restore_changes(snapshot_restorable(variables), record, name)
