"""Tracks the clients that are waiting for tasks, and which of those clients can answer an agent's questions.

The control API limits the number of waiting clients.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass

from lending.protocol.borrower.records.task import Task
from mesh.protocol.core.timers import Call, Timers
from mesh.protocol.outbox import Outbox
from wire.time import SECOND, Instant, seconds

GATHER = seconds(0.05)  # after the first of a request's tasks ends, wait this long for more to end
GRACE_S = 30  # a client stays attached this long after a request, also across a restart of this node


@dataclass(slots=True)
class _Waiter:
    tasks: dict[str, Task]  # only those that have not ended
    until: Instant
    answer: Call
    has_news: Callable[[], bool]


class Waiters:
    """Tracks the API requests that are waiting for tasks. Each is answered once, unless it is withdrawn."""

    def __init__(self, timers: Timers) -> None:
        self._timers = timers
        self.observers: list[Callable[[Task, Instant], None]] = []  # called for every change, and may only set timers
        self._waiters: dict[int, _Waiter] = {}
        self._by_task: dict[str, dict[int, _Waiter]] = {}

    def add(
        self,
        request_id: int,
        tasks: Collection[Task],
        until: Instant,
        answer: Call,
        now: Instant,
        out: Outbox,
        has_news: Callable[[], bool] = lambda: False,
    ) -> None:
        """Register an API request that waits for `tasks`, and call `answer` when the wait is over.

        The wait is over when `has_news` returns True, the deadline `until` is reached, or any of the tasks ends. If
        other tasks are still active when one ends, the reply is delayed by `GATHER` so that it can include more
        results.
        """
        active = {task.id: task for task in tasks if not task.ended}
        if not active or until <= now or has_news():
            answer(now, out)
            return
        waiter = self._waiters[request_id] = _Waiter(active, until, answer, has_news)
        for id_ in active:
            self._by_task.setdefault(id_, {})[request_id] = waiter
        self._answer_at(request_id, now + GATHER if len(active) < len(tasks) else until)

    def withdraw(self, request_id: int) -> None:
        """Forget a request without answering it. Does nothing if it is not waiting."""
        if (waiter := self._waiters.pop(request_id, None)) is not None:
            self._timers.cancel(("waiter", request_id))
            for id_ in waiter.tasks:
                self._unlist(id_, request_id)

    def awaited(self, request_id: int) -> list[Task]:
        """Return the tasks that a request is still waiting for."""
        waiter = self._waiters.get(request_id)
        return [] if waiter is None else list(waiter.tasks.values())

    def is_awaited(self, task_id: str) -> bool:
        return task_id in self._by_task

    def changed(self, task: Task, now: Instant, out: Outbox) -> None:
        for observe in self.observers:
            observe(task, now)
        for request_id, waiter in list(self._by_task.get(task.id, {}).items()):
            if task.ended:
                del waiter.tasks[task.id]
                self._unlist(task.id, request_id)
            if not waiter.tasks or waiter.has_news():
                self._answer(request_id, now, out)
            elif task.ended and now + GATHER < waiter.until:
                self._answer_at(request_id, now + GATHER)

    def many_changed(self, now: Instant, out: Outbox) -> None:
        for request_id in [request_id for request_id, waiter in self._waiters.items() if waiter.has_news()]:
            self._answer(request_id, now, out)

    def _answer_at(self, request_id: int, at: Instant) -> None:
        self._waiters[request_id].until = at
        self._timers.set(("waiter", request_id), at, lambda now, out: self._answer(request_id, now, out))

    def _answer(self, request_id: int, now: Instant, out: Outbox) -> None:
        waiter = self._waiters[request_id]
        self.withdraw(request_id)
        waiter.answer(now, out)

    def _unlist(self, task_id: str, request_id: int) -> None:
        del self._by_task[task_id][request_id]
        if not self._by_task[task_id]:
            del self._by_task[task_id]


class AttachedClients:
    """Tracks which conversations have a client attached that can answer an agent's questions.

    Attachment is per conversation, not per task, so that a turn that starts right after the previous one can ask
    questions too.
    """

    def __init__(self) -> None:
        self._until: dict[str, Instant] = {}

    def extend(self, task: Task, wait_s: int, now: Instant) -> None:
        """Mark the task's conversation as having a client attached for the next `wait_s` seconds, plus a grace
        period.
        """
        name = task.conversation or task.id
        until = max(self._until.get(name, 0), now + (wait_s + GRACE_S) * SECOND)
        self._until = {other: then for other, then in self._until.items() if then > now} | {name: until}

    def left_s(self, task: Task, now: Instant) -> int:
        """Return the number of seconds for which the task's conversation still counts as having a client attached."""
        return max(0, (self._until.get(task.conversation or task.id, now) - now) // SECOND)
