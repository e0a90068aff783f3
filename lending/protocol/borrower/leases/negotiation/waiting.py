"""Updates tasks when a lease's priority is decided or the agent availability forecast changes."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from lending.protocol.borrower.notices import ForecastChanged
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.priorities import lease_priority
from lending.protocol.commands.task_commands import PRIORITIES
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.outbox import Outbox
from wire.time import Instant


class WaitingTasks(Service):
    """Reorders the queue when priorities change, and wakes the clients that are watching queued tasks."""

    def __init__(self, context: Context, store: TaskStore, tasks: Tasks) -> None:
        self._context = context
        self._store = store
        self._tasks = tasks
        self._decided: object = None  # the priorities at the last check

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {ForecastChanged: self._on_forecast}

    def _on_forecast(self, notice: ForecastChanged, now: Instant, out: Outbox) -> None:
        for group in (groups := self._tasks.queue.groups()):
            group.revision += 1
        if groups:
            self._tasks.waiters.many_changed(now, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Update task priorities after the queens have voted on the priority of a lease.

        Tasks that are running on the lease or waiting for it inherit the lease's priority. A task whose priority was
        set by a separate vote keeps that priority.
        """
        chain, queue = self._context.chain, self._tasks.queue
        if (decided := chain.standing.priorities) is self._decided:
            return
        self._decided = decided
        for task in self._store.all_active():
            named = lease_priority(chain, lease) if (lease := task.lease or task.on) else None
            if named is None or ("task", task.id) in decided or task.priority == PRIORITIES.index(named):
                continue
            task.priority = PRIORITIES.index(named)
            if (group := queue.group_of(task)) is not None:
                queue.put(task, group.want._replace(priority=task.priority))
            self._store.save(task, now)
            self._tasks.changed(task, now, out)
