"""The state transitions of a caller's task while the owner of a hosted agent works on it."""

from __future__ import annotations

from msgspec.structs import replace

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.tasks import SUSPENDED, Tasks
from lending.protocol.commands.task_commands import TaskState
from mesh.protocol.core.context import Context
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant


class HostedAttempts:
    """Begins, updates and ends attempts that have no lease."""

    def __init__(self, context: Context, store: TaskStore, tasks: Tasks) -> None:
        self._context = context
        self._store = store
        self._tasks = tasks

    def hand_to_owner(self, task: Task, owner: bytes, peer: PeerId, now: Instant, out: Outbox) -> None:
        """Take a task out of the queue, and begin an attempt that has no lease."""
        context, wall_ms = self._context, self._context.wall_ms(now)
        self._tasks.metrics.record_wait(task, wall_ms - self._tasks.queue.since_ms.get(task.id, wall_ms))
        self._tasks.dequeue(task)
        task.attempt, task.on, task.terms = task.attempt + 1, None, replace(task.terms, owner=owner)
        task.run = f"{task.id}.{task.attempt}-{context.rng.bytes(8).hex()}"
        task.arrive(peer, context.name_of_peer(peer), task.type, wall_ms)
        self._tasks.budgets.reserve(task, in_parts=False)
        self._tasks.save(task, now, out)

    def follow_owner(self, task: Task, state: TaskState, now: Instant, out: Outbox, *, is_waiting: bool) -> None:
        """Give a task the state that the owner's task has. While that is waiting, the deadline is paused."""
        if (task.state, task.is_suspended) == (state, is_waiting):
            return
        wall_ms, attempt = self._context.wall_ms(now), task.attempts[-1]
        task.set_waiting(False, wall_ms)
        if task.state is not state:
            self._tasks.transition(task, state, out, swarm=task.at)
        attempt.ended_ms, attempt.cause, attempt.cause_code = 0, "", ""
        if is_waiting:
            task.leave(SUSPENDED, wall_ms)
            task.set_waiting(True, wall_ms)
        self._tasks.deadlines.schedule(task, now)
        self._store.save(task, now)

    def take_from_owner(self, task: Task, now: Instant, out: Outbox) -> None:
        """Requeue a task that its owner has refused. That does not count as an attempt."""
        task.budget.release(task.run)
        task.attempt, task.attempts, task.terms = task.attempt - 1, task.attempts[:-1], replace(task.terms, owner=b"")
        task.run = task.lender = task.at = task.agent = ""
        self._tasks.enqueue(task, now)
        self._tasks.save(task, now, out)

    def leave_owner(self, task: Task, error: str, delay: int, now: Instant, out: Outbox) -> None:
        """Queue a task for a retry, after its request has failed."""
        task.terms = replace(task.terms, owner=b"")
        self._tasks.requeue(task, error, delay, now, out, error=error)
