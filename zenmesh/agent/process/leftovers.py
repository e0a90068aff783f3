"""Cancels the asyncio tasks that an agent's function leaves behind in a shared process.

Only those that the worker's own code has created are cancelled. A library may start a background task on first use,
for example to keep a connection alive, and the other tasks in the process then depend on it.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

from zenmesh.agent.common.introspection import find_definition
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.agent.task import Task

_UNWIND_S = 2.0  # how long a task's outcome waits for its cancelled coroutines; less than the node waits for it


class Leftovers:
    """Tracks the asyncio tasks of the running loop that `work` creates."""

    def __init__(self, work: Callable[..., object]) -> None:
        self._package = _package_of(getattr(find_definition(work), "__globals__", {}))
        self._children: dict[Task, set[asyncio.Future[Any]]] = {}
        loop = asyncio.get_running_loop()
        self._factory: Any = loop.get_task_factory()
        loop.set_task_factory(self._create)

    def follow(self, task: Task) -> None:
        """Start tracking what `task` creates."""
        self._children[task] = set()

    async def cancel(self, task: Task) -> None:
        """Cancel what `task` has left behind, and give it time to unwind."""
        if cancelled := [child for child in self._children.pop(task) if child.cancel()]:
            await asyncio.wait(cancelled, timeout=_UNWIND_S)

    def _create(self, loop: Any, coroutine: Any, **options: Any) -> Any:
        if self._factory is None:
            child = asyncio.Task(coroutine, loop=loop, **options)
        else:
            child = self._factory(loop, coroutine, **options)
        context = options.get("context")
        task = CURRENT_TASK.get() if context is None else context.get(CURRENT_TASK)
        if task in self._children and self._is_own_code(sys._getframe(1)):
            self._children[task].add(child)
            child.add_done_callback(self._children[task].discard)
        return child

    def _is_own_code(self, frame: FrameType | None) -> bool:
        """Return True if the code that has called asyncio is not part of a library."""
        while frame is not None and _package_of(frame.f_globals) == "asyncio":
            frame = frame.f_back
        if frame is None or _package_of(frame.f_globals) == "zenmesh":
            return False
        is_installed = any(part in frame.f_code.co_filename for part in ("site-packages", "dist-packages"))
        return not is_installed or _package_of(frame.f_globals) == self._package


def _package_of(namespace: dict[str, Any]) -> str:
    return str(namespace.get("__name__", "")).partition(".")[0]
