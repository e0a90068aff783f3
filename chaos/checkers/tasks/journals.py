"""Follows the borrowers' task records across takeovers, for the checkers that compare a record with earlier ones."""

from __future__ import annotations

from collections import deque

from chaos.simulator.host import Running
from lending.protocol.backups.copier import Copier
from lending.protocol.borrower.records.task import Task
from wire.ids import SwarmId
from zenmesh.codes import Code


class Journal:
    """The task records that a swarm's queen must have: its own, and those that earlier queens have acknowledged."""

    def __init__(self) -> None:
        self.tasks: dict[str, Task] = {}  # by ID: the last version
        self.term = 0
        self._acknowledged: dict[str, Task] = {}
        self._pending: deque[tuple[Copier, int, Task]] = deque()  # with the writer's position

    def add(self, process: Running, task: Task) -> None:
        self._settle()
        copier = process.node.services.find(Copier)
        self.tasks[task.id] = task
        self._pending.append((copier, copier._position, task))

    def begin_term(self, term: int) -> None:
        self._settle()
        self._pending.clear()
        self.tasks, self.term = dict(self._acknowledged), term

    def _settle(self) -> None:
        """Mark the released records as acknowledged, with all earlier ones, even from before a restart."""
        released = (count for count, (copier, at, _) in enumerate(self._pending, 1) if 0 < at <= copier._released)
        for _ in range(max(released, default=0)):
            task = self._pending.popleft()[2]
            self._acknowledged[task.id] = task


class Journals:
    """Holds a `Journal` for each swarm."""

    def __init__(self) -> None:
        self._journals: dict[SwarmId, Journal] = {}

    def of(self, process: Running, task: Task) -> Journal | None:
        """Return the journal in which `process` has written `task`, or None if it is a backup or was replaced."""
        context = process.node.context
        if context.backup() is not None or context.me.peer in context.successors():
            return None
        journal = self._journals.setdefault(context.me.swarm, Journal())
        if context.me.term > journal.term:
            journal.begin_term(context.me.term)
        return journal if context.me.term == journal.term and task.code != Code.QUEEN_REPLACED else None
