"""Holds delayed tasks until their start time.

A delayed task is QUEUED, but it is not in the queue and its deadline has not begun. The monotonic clock ends the
delay, so setting the wall clock back does not extend it. That clock may stop while the machine sleeps, so the wall
clock ends a delay too, provided that the other members' clocks confirm it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace

from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.records.task_settings import NO_TERMS
from mesh.protocol.core.context import Context
from mesh.protocol.core.fleet_borrower import FLEET_PEER
from mesh.protocol.outbox import Outbox
from wire.time import MILLISECOND, Instant, seconds
from wire.types import MIB

MAX_DELAYED = 50_000
MAX_DELAYED_BYTES = 64 * MIB  # of inputs
RESERVE = 1.1  # open tasks may exceed those limits by this factor
CHECK_CLOCK = seconds(10)


class Delays:
    """Calls `on_due` for each task whose delay has ended."""

    def __init__(self, context: Context, on_due: Callable[[Task, Instant, Outbox], None]) -> None:
        self.size = 0  # of the tasks' inputs, in bytes
        self._context = context
        self._on_due = on_due
        self._tasks: dict[str, Task] = {}

    def __len__(self) -> int:
        return len(self._tasks)

    def why_full(self, tasks: Sequence[Task], *, has_reserve: bool = False) -> str:
        """Return why these new tasks cannot be delayed, or "" if there is room for them."""
        factor = RESERVE if has_reserve else 1
        if len(self) + len(tasks) > factor * MAX_DELAYED:
            return f"at most {MAX_DELAYED:,} tasks can be delayed, and {len(self):,} already are"
        if self.size + sum(len(task.input) for task in tasks) > factor * MAX_DELAYED_BYTES:
            return f"the inputs of delayed tasks are limited to {MAX_DELAYED_BYTES // MIB} MiB in total"
        return ""

    def hold(self, task: Task, now: Instant) -> None:
        """Start waiting for a task's start time, unless the task is already held."""
        if task.id in self._tasks:
            return
        self._tasks[task.id] = task
        self.size += len(task.input)
        # If the clock has been set back, the delay starts again instead of growing.
        left_ms = task.terms.starts_ms - max(self._context.wall_ms(now), task.submitted_ms)
        if left_ms > 0:
            self._context.timers.set(("delay", task.id), now + left_ms * MILLISECOND, partial(self._release, task))
        else:  # one timer releases all overdue tasks, in the order of their start times
            self._context.timers.set("overdue tasks", now + 1, self._release_due)
        self._plan_check(now)

    def discard(self, task: Task) -> None:
        if self._tasks.pop(task.id, None) is not None:
            self.size -= len(task.input)
            self._context.timers.cancel(("delay", task.id))

    def _release(self, task: Task, now: Instant, out: Outbox) -> None:
        self.discard(task)
        began_ms = min(self._context.wall_ms(now), task.terms.starts_ms)
        task.waited_ms = max(0, began_ms - task.submitted_ms)  # the deadline counts from here
        terms = replace(task.terms, starts_ms=0)
        task.terms = NO_TERMS if terms == NO_TERMS else terms
        self._on_due(task, now, out)

    def _plan_check(self, now: Instant) -> None:
        if self._tasks and self._context.timers.when("delays") is None:
            self._context.timers.set("delays", now + CHECK_CLOCK, self._check_clock)

    def _check_clock(self, now: Instant, out: Outbox) -> None:
        # The voters have already confirmed the fleet's clock.
        if self._context.me.peer == FLEET_PEER or self._context.clock_agrees():
            self._release_due(now, out)
        self._plan_check(now)

    def _release_due(self, now: Instant, out: Outbox) -> None:
        wall_ms = self._context.wall_ms(now)
        due = [task for task in self._tasks.values() if task.terms.starts_ms <= wall_ms]
        for task in sorted(due, key=lambda task: (task.terms.starts_ms, task.number)):
            if task.id in self._tasks:
                self._release(task, now, out)
