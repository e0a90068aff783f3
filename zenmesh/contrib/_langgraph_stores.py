"""Runs a node's calls of a LangGraph store as steps, so that a replay neither reads nor repeats its own writes.

A store has no hook for this, so `install` wraps the methods of its base classes. Outside a task, they do nothing.
"""

from __future__ import annotations

import inspect
import re
import uuid
from collections.abc import Callable
from contextvars import ContextVar
from functools import wraps
from typing import Any
from weakref import WeakKeyDictionary

from langchain_core.runnables import ensure_config
from langgraph.store.base import BaseStore
from langgraph.store.base.batch import AsyncBatchedBaseStore
from langgraph.store.memory import InMemoryStore

from zenmesh.agent.attempt.suspension import ENCLOSING_STEPS
from zenmesh.agent.common.variables import setting
from zenmesh.agent.common.waiting import run_blocking
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.contrib._results import decode_result, encode_result
from zenmesh.contrib._steps import attempt_local, refuse, run_numbered

_METHODS = ("get", "search", "list_namespaces", "put", "delete")
_UUID = re.compile(r"[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}")

_INSIDE: ContextVar[bool] = ContextVar("zenmesh_in_store", default=False)  # a blocking method may call an async one
_applied: WeakKeyDictionary[object, set[str]] = WeakKeyDictionary()  # the writes that each `InMemoryStore` has


def read_memory(store: object) -> dict[str, object]:
    """Return the contents of a store that may end with the attempt, by name."""
    return {"store": store._data, "vectors": store._vectors} if isinstance(store, InMemoryStore) else {}


def install() -> None:
    """Wrap the methods that every store inherits."""
    for kind in (BaseStore, AsyncBatchedBaseStore):
        for name in _METHODS:
            setattr(kind, name, _wrap_blocking(name, getattr(kind, name)))
            setattr(kind, f"a{name}", _wrap_async(name, getattr(kind, f"a{name}")))


def _wrap_blocking(name: str, method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def durable(*args: Any, **kwargs: Any) -> Any:
        if CURRENT_TASK.get() is None or _INSIDE.get():
            return method(*args, **kwargs)
        return run_blocking(_call(name, method, inspect.signature(method).bind(*args, **kwargs), is_async=False))

    return durable


def _wrap_async(name: str, method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    async def durable(*args: Any, **kwargs: Any) -> Any:
        if CURRENT_TASK.get() is None or _INSIDE.get():
            return await method(*args, **kwargs)
        return await _call(name, method, inspect.signature(method).bind(*args, **kwargs), is_async=True)

    return durable


async def _call(name: str, method: Callable[..., Any], bound: inspect.BoundArguments, *, is_async: bool) -> Any:
    """A node usually generates the key of a new item. In a replay, such a key stands for the one that was written."""
    task, node, arguments = CURRENT_TASK.get(), ensure_config()["metadata"].get("langgraph_node"), bound.arguments
    assert task is not None
    store, aliases = arguments["self"], attempt_local(task, _call, dict[object, object])
    if "key" in arguments:
        arguments["key"] = aliases.get(arguments["key"], arguments["key"])

    async def call() -> Any:
        with setting(_INSIDE, True):
            result = method(*bound.args, **bound.kwargs)
            return await result if is_async else result

    if node is None or ENCLOSING_STEPS.get():  # a replay skips the calls inside a step anyway
        return await call()
    key, applied = arguments.get("key"), _applied.setdefault(store, set()) if read_memory(store) else None

    async def perform() -> object:
        result, id = await call(), uuid.uuid4().hex
        if name not in ("put", "delete"):
            return encode_result(result)
        if applied is not None:
            applied.add(id)
        return {"id": id, "key": str(key)}

    identity = {field: value for field, value in arguments.items() if field not in ("self", "value")}
    if name == "put" and _UUID.search(str(key)):
        identity |= {"key": _UUID.sub("", str(key)), "value": arguments["value"]}
    stored = await run_numbered(task, f"store:{name}", (node, identity), perform, is_async=is_async)
    if name not in ("put", "delete"):
        return decode_result("a read from the store", stored)
    if stored["key"] != str(key):
        if key in aliases.values():
            refuse("the task cannot resume, because a node writes equal items to its store in a different order")
        aliases[key] = arguments["key"] = stored["key"]
    if applied is not None and stored["id"] not in applied:
        await call()
        applied.add(stored["id"])
    return None
