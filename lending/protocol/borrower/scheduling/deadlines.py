"""Fails a task when its deadline passes. Time spent waiting for an answer does not count."""

from __future__ import annotations

from functools import partial

from lending.protocol.borrower.leases.borrowing import Borrowing
from lending.protocol.borrower.questions.index import OpenQuestions
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.control import TaskControl
from lending.protocol.borrower.scheduling.queue import Queue
from lending.protocol.commands.task_commands import TaskState
from mesh.protocol.core.context import Context
from mesh.protocol.outbox import Outbox
from wire.time import MILLISECOND, SECOND, Instant
from zenmesh.codes import Code, Coded


class Deadlines:
    """Maintains one timer for each active task that has a deadline."""

    def __init__(
        self, context: Context, borrowing: Borrowing, queue: Queue, questions: OpenQuestions, tasks: TaskControl
    ) -> None:
        self._context = context
        self._borrowing = borrowing
        self._queue = queue
        self._questions = questions
        self._tasks = tasks

    def schedule(self, task: Task, now: Instant) -> None:
        """Set or move the timer for the task's deadline, if it has one."""
        if task.is_suspended:
            self.limit_suspension(task, now)
        elif task.deadline_ms is not None and not task.is_delayed:
            left = task.left_ms(self._context.wall_ms(now)) * MILLISECOND
            if left <= 0 and task.state is TaskState.RUNNING:  # the deadline passed while this node was down
                left = self._context.config.profile.contact_window
            self._context.timers.set(("deadline", task.id), now + max(1, left), partial(self._passed, task))

    def _passed(self, task: Task, now: Instant, out: Outbox) -> None:
        if task.terms.cancellation is not None:  # the outcome is not known yet
            return
        again = partial(self._passed, task)
        if (task.asked_ms or task.waited_ms) and (left_ms := task.left_ms(self._context.wall_ms(now))) > 0:
            self._context.timers.set(("deadline", task.id), now + max(SECOND, left_ms * MILLISECOND), again)
        elif task.state is TaskState.RUNNING and self._borrowing.just_woke(now):  # its result may be in transit
            self._context.timers.set(("deadline", task.id), now + SECOND, again)
        else:
            group = self._queue.group_of(task)
            waited = f": {group.reason}" if group is not None and group.reason else ""
            why = Coded(Code.DEADLINE_PASSED, f"the task's deadline has passed{waited}")
            self._tasks.terminate(task, TaskState.FAILED, why, now, out)

    def limit_suspension(self, task: Task, now: Instant) -> None:
        """Give a suspended task's subtasks its remaining time, once none of them is waiting for an answer.

        The deadline is paused, so the task would otherwise wait forever for a subtask that never ends.
        """

        def passed(then: Instant, out: Outbox) -> None:
            if not self._questions.under(task.id):
                why = Coded(Code.DEADLINE_PASSED, "the task's deadline has passed: it was waiting for a subtask")
                self._tasks.terminate(task, TaskState.FAILED, why, then, out)

        if task.is_suspended and task.deadline_ms is not None:
            left = max(SECOND, task.left_ms(self._context.wall_ms(now)) * MILLISECOND)
            self._context.timers.set(("deadline", task.id), now + left, passed)

    def cancel(self, task: Task) -> None:
        self._context.timers.cancel(("deadline", task.id))
