"""Finds a task that kills its nodes, for example by exhausting a container's memory.

Every task on such a node is lost together with it, so losses alone do not identify the cause. A task that has lost
several nodes in a row is a *suspect*. Suspects run one at a time, and one that loses further nodes fails.
"""

from __future__ import annotations

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import TaskState
from wire.time import MILLISECOND, Instant, seconds

# A suspect is cleared once it has run for twice as long as its previous attempt, within these bounds. A long task, or
# one that is waiting for another suspect, thus cannot block the others.
SHORTEST_TURN, LONGEST_TURN = seconds(60), seconds(3600)
AWAITS_TURN = "several nodes were lost while running this task, so it is waiting to run apart from other such tasks"


class Suspects:
    """Tracks the suspect that is running."""

    def __init__(self, store: TaskStore) -> None:
        self._store = store
        self._running = ""  # its ID
        self._turn_ends: Instant = 0

    def on_run(self, task: Task, now: Instant) -> None:
        """Take note of a run that has started, or that this node has found after a restart."""
        if task.is_suspect:
            lasted_ms = sum(one.ended_ms - one.started_ms for one in task.attempts[-2:-1])
            self._running = task.id
            self._turn_ends = now + min(max(SHORTEST_TURN, 2 * lasted_ms * MILLISECOND), LONGEST_TURN)

    def make_room(self, now: Instant) -> bool:
        """Return True if another suspect may start. This clears the running one if it has survived its turn."""
        task = self._store.active(self._running)
        if task is None or task.state is not TaskState.RUNNING or not task.is_suspect:
            return True
        if now >= self._turn_ends:
            task.lost_nodes = 0
            self._store.save(task, now)
        return not task.is_suspect
