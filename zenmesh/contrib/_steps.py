"""Runs a framework's model and tool calls as steps of the current task.

Concurrent calls start in a different order in each attempt, so a step is named after what identifies its call, and
not after its position. Only calls with the same identity are numbered.
"""

from __future__ import annotations

import asyncio
import copy
import itertools
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakKeyDictionary

from zenmesh.agent import Task
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.agent.step_signatures import hash_arguments
from zenmesh.agent.suspension import ENCLOSING_STEPS
from zenmesh.agent.waiting import resolve_awaitable

Body = Callable[[], Awaitable[Any]]  # performs a call, and returns its result as JSON data


@dataclass(frozen=True, kw_only=True)
class ToolOptions:
    """The options of `Task.step` that a tool can set."""

    once: bool = False
    happened: Callable[..., object] | None = None
    timeout: float | None = None

    def __post_init__(self) -> None:
        if not self.once and (self.happened is not None or self.timeout is not None):
            raise ValueError("a tool's `happened` and `timeout` options require once=True")

    @classmethod
    def from_metadata(cls, metadata: Mapping[str, Any] | None) -> ToolOptions:
        """Read the `zenmesh` entry of a tool's metadata. An unknown option raises TypeError."""
        return cls(**(metadata or {}).get("zenmesh", {}))


@dataclass
class _Attempt:
    """The steps that the adapters have started in one attempt at a task."""

    names: set[str] = field(default_factory=set)
    locks: dict[str, asyncio.Lock] = field(default_factory=lambda: defaultdict(asyncio.Lock))
    once_results: dict[str, Any] = field(default_factory=dict)


_attempts: WeakKeyDictionary[Task, _Attempt] = WeakKeyDictionary()


async def run_step(label: str, identity: object, body: Body) -> Any:
    """Run `body` as a step, or return its stored result. Outside a task, just run it."""
    if (task := CURRENT_TASK.get()) is None:
        return await body()
    # A stored step skips the steps inside it, so those must not affect the numbers of other steps.
    prefix = _name(label, (identity, ENCLOSING_STEPS.get()))
    used = _attempts.setdefault(task, _Attempt()).names
    name = next(name for number in itertools.count(1) if (name := f"{prefix}:{number}") not in used)
    used.add(name)
    try:
        return await _run(task, name, body)
    except BaseException:
        used.remove(name)  # the next attempt must find the result of a successful retry under this name
        raise


async def run_once(
    tool: str,
    identity: object,
    body: Body,
    options: ToolOptions,
    arguments: Mapping[str, Any],
    dump: Callable[[Any], Any],
) -> Any:
    """Run a once-only tool, or return the result of an earlier call with the same `identity`.

    The identity must not include the ID of the tool call: a model that repeats a call gives it a new ID.
    `options.happened` receives `arguments`, and `dump` converts its result to the form that `body` returns.
    """
    if (task := CURRENT_TASK.get()) is None:
        return await body()

    async def happened() -> object:
        assert options.happened is not None
        result = await resolve_awaitable(options.happened(**arguments))
        return None if result is None or result is False else {"result": await resolve_awaitable(dump(result))}

    attempt, name = _attempts.setdefault(task, _Attempt()), _name(f"tool:{tool}", identity)
    async with attempt.locks[name]:
        if name not in attempt.once_results:
            attempt.once_results[name] = await _run(
                task, name, body, once=True, happened=options.happened and happened, timeout=options.timeout
            )
    return copy.deepcopy(attempt.once_results[name])


def _name(label: str, identity: object) -> str:
    return f"{label[:200]}:{hash_arguments((label, identity), with_paths=True)[:16]}"


async def _run(task: Task, name: str, body: Body, **options: Any) -> Any:
    """Run `body` as a step. Its result is wrapped, so that `happened` can report one that is None or False."""

    async def wrapped() -> object:
        return {"result": await body()}

    stored: Any = await task.step_async(name, wrapped, result_type=Any, **options)
    return stored["result"]
