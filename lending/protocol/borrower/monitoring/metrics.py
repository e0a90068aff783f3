"""Measures a borrower's tasks by agent type: outcomes, waiting and running times, and the backlog."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from lending.protocol.borrower.monitoring.waits import Waits
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.queue import Queue

BUCKETS_S = (0.01, 0.05, 0.25, 1, 2.5, 5, 10, 30, 60, 120, 300, 900, 3600, 4 * 3600)  # inclusive upper bounds
MAX_TYPES = 100  # the most agent types that get their own label
# Other members choose the types of subtasks. Those types cannot use up the labels that this node's own tasks need.
MAX_SUBTASK_TYPES = 50
OTHER = "(other)"  # the label of all further types

Measurement = Callable[[], None]  # calling it updates a metric


@dataclass(slots=True)
class Histogram:
    """Counts durations. `counts` has an entry for each of `BUCKETS_S`, and a last one for longer durations."""

    counts: list[int] = field(default_factory=lambda: [0] * (len(BUCKETS_S) + 1))
    total_ms: int = 0

    def observe(self, duration_ms: int) -> None:
        duration_ms = max(0, duration_ms)  # the clock may have been set back
        self.counts[bisect_left(BUCKETS_S, duration_ms / 1000)] += 1
        self.total_ms += duration_ms


@dataclass(slots=True)
class TypeMetrics:
    """What has happened to the tasks of one agent type since the node started."""

    outcomes: Counter[str] = field(default_factory=Counter)  # by final state
    waiting: Histogram = field(default_factory=Histogram)
    running: Histogram = field(default_factory=Histogram)


@dataclass(slots=True)
class Backlog:
    """The tasks of one agent type that are waiting for the same thing, such as an agent."""

    tasks: int = 0
    oldest_ms: int = 0

    def add(self, waited_ms: int) -> None:
        self.tasks += 1
        self.oldest_ms = max(self.oldest_ms, waited_ms)


class TaskMetrics:
    """The metrics of each agent type. A type keeps its label until the node stops."""

    def __init__(self) -> None:
        self.types: dict[str, TypeMetrics] = {}
        # If this is a list, measurements wait in it. Those of shared tasks must not count before they are committed,
        # because the next leader would repeat them.
        self.held: list[Measurement] | None = None

    def label_of(self, task: Task) -> str:
        """Return the task's label. A new label's metrics start at zero."""
        has_room = len(self.types) < (MAX_SUBTASK_TYPES if task.parent or task.started_by else MAX_TYPES)
        label = task.type if has_room or task.type in self.types else OTHER
        if label not in self.types:
            self.types[label] = TypeMetrics()
        return label

    def record_wait(self, task: Task, waited_ms: int) -> None:
        self._record(partial(self._of(task).waiting.observe, waited_ms))

    def record_run(self, task: Task) -> None:
        """Record the task's last attempt, including its time at the lenders from which it has moved."""
        parts = [attempt for attempt in task.attempts if attempt.run == task.run]
        if parts:
            self._record(partial(self._of(task).running.observe, parts[-1].ended_ms - parts[0].started_ms))

    def record_outcome(self, task: Task) -> None:
        self._record(partial(self._of(task).outcomes.update, [task.state]))

    def _of(self, task: Task) -> TypeMetrics:
        return self.types[self.label_of(task)]

    def _record(self, measurement: Measurement) -> None:
        if self.held is None:
            measurement()
        else:
            self.held.append(measurement)

    def measure_backlogs(self, queue: Queue, wall_ms: int) -> dict[str, Backlog]:
        """Return the backlog of each label that has waiting tasks."""
        backlogs: dict[str, Backlog] = {}
        for group in queue.groups():
            for task in group.tasks:
                backlogs.setdefault(self.label_of(task), Backlog()).add(wall_ms - queue.since_ms[task.id])
        return backlogs

    def measure_waits(self, waits: Waits, wall_ms: int) -> dict[tuple[str, str], Backlog]:
        """Return all open tasks, by label and by the kind of their wait."""
        backlogs: dict[tuple[str, str], Backlog] = {}
        for task, wait in waits.all():
            backlogs.setdefault((self.label_of(task), wait.kind), Backlog()).add(wall_ms - wait.since_ms)
        return backlogs
