"""Paces the starts of a pool's processes.

Loading is mostly CPU-bound. If all processes started together, none would be ready until all were, and they could all
exceed the startup timeout.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from itertools import islice
from typing import Protocol


class _Changes(Protocol):
    def notify(self) -> None: ...

    async def until(self, condition: Callable[[], object]) -> None: ...


class Starting(Protocol):
    """The part of `AgentContext` that the queue uses."""

    retired: bool

    @property
    def changes(self) -> _Changes: ...


def _cores() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


class StartQueue:
    """Lets one process load per CPU core, and at least two, in the order of their requests."""

    def __init__(self) -> None:
        self._width = max(2, _cores())
        self._queue: dict[Starting, None] = {}  # the first `_width` agents are loading

    async def wait(self, context: Starting) -> None:
        """Wait until the agent may start its process, or is retired. Always call `leave` afterwards."""
        self._queue[context] = None
        await context.changes.until(lambda: context.retired or context in islice(self._queue, self._width))

    def leave(self, context: Starting) -> None:
        """Record that the agent's process is no longer loading. This is idempotent."""
        if context in self._queue:
            del self._queue[context]
            for other in islice(self._queue, self._width):
                other.changes.notify()
