"""Frees a task's slot while the task is waiting for an answer, either directly or through a subtask.

The function is interrupted as if the task had been cancelled, and runs again from the top when the wait is over.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Literal, Protocol

from zenmesh.agent.errors import Interrupted
from zenmesh.agent.waiting import Changes

Kind = Literal["questions", "subtasks"]

ENCLOSING_STEPS: ContextVar[tuple[str, ...]] = ContextVar("zenmesh_steps", default=())  # names, outermost first


class _Interruptible(Protocol):
    """The part of `Task` that a suspension uses."""

    _changes: Changes
    _calls: set[str]
    _interrupted: bool
    _is_unwinding: bool
    _ended: bool
    _on_interrupt: Callable[[], object] | None

    def _interrupt(self) -> None: ...

    def check(self) -> None: ...


@dataclass(frozen=True, eq=False)
class _Waiting:
    kind: Kind
    name: str  # a question's name, or a subtask's ID
    within: tuple[str, ...]


class Suspension:
    """Tracks the work and the waits of one attempt, and suspends the attempt when it has only waits."""

    def __init__(self, task: _Interruptible) -> None:
        self.after_s = 1.0  # long enough for a program to answer
        self.awaited: dict[Kind, list[str]] | None = None  # set once the attempt is being suspended
        self._task = task
        # `task._changes` guards the fields below.
        self._working: list[str] = []
        self._waiting: list[_Waiting] = []
        self._quiet_since = 0.0

    @contextmanager
    def working(self, name: str) -> Iterator[None]:
        """Prevent suspension while the step `name` is in progress, unless the step is itself waiting."""
        with self._task._changes:
            self._working.append(name)
        outer = ENCLOSING_STEPS.get()
        ENCLOSING_STEPS.set((*outer, name))
        try:
            yield
        finally:
            ENCLOSING_STEPS.set(outer)
            with self._task._changes:
                self._working.remove(name)
                self._quiet_since = time.monotonic()

    @contextmanager
    def waiting(self, kind: Kind, name: str) -> Iterator[None]:
        """Mark the enclosing steps as waiting for a question or a subtask, whose end must resume the task."""
        waiting = _Waiting(kind, name, ENCLOSING_STEPS.get())
        with self._task._changes:
            self._waiting.append(waiting)
            self._quiet_since = time.monotonic()
        try:
            yield
        finally:
            with self._task._changes:
                self._waiting.remove(waiting)

    def accept_result(self, value: object) -> object:
        """Return the result of the task's or a step's function. Raise `Interrupted` if it caught a suspension."""
        if self.awaited is not None:
            raise Interrupted
        return value

    async def suspend_if_idle(self, wait: Callable[..., Awaitable[None]]) -> None:
        """Suspend the task if it has done nothing but wait for `after_s`. Call this while a question is open."""
        task = self._task
        with task._changes:
            blocked = {name for waiting in self._waiting for name in waiting.within}
            is_busy = task._calls or not blocked.issuperset(self._working)
            if is_busy or task._interrupted or task._ended or time.monotonic() - self._quiet_since < self.after_s:
                return
            self.awaited = {"questions": [], "subtasks": []}
            for waiting in self._waiting:
                self.awaited[waiting.kind].append(waiting.name)
            task._interrupt()
        if task._on_interrupt is not None:  # cancel the whole async function, which may not be awaiting this call
            await wait(lambda: task._is_unwinding or task._ended)
        task.check()
