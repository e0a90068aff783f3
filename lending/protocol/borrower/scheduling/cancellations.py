"""Delays the cancellation of a task that is performing a once-only action, so that its state tells the truth.

The task stays RUNNING, with `Terms.cancellation`, and is granted no further action. It is DONE if its function
returns after the action. After anything else, such as another step, an error or a lost lender, it is CANCELLED.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.control import TaskControl
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.effects.archive_io import STEP_PREFIX
from mesh.protocol.core.context import Context
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.time import SECOND, Instant, seconds
from zenmesh.agent_contract import HAS_HANDLERS
from zenmesh.codes import Code, Coded, code_in

MAX_WAIT = seconds(300)  # for an action to end
RETURN_WITHIN = seconds(5)  # for the function to return after that
IN_TRANSIT = seconds(1)  # after an action, the task's result may already be on its way for this long


def note_unknown_outcome(task: Task, error: str) -> str:
    """Warn that a cancelled task may have performed an action. Return its error, which says so if it was empty."""
    why = "a once-only action was still running, and may have taken effect: check it before you use a new key"
    task.warn(Code.UNKNOWN_OUTCOME, why)
    return error or Coded(Code.UNKNOWN_OUTCOME, why)


class Cancellations:
    """Decides how long a cancellation waits, and how its task ends."""

    def __init__(self, context: Context, store: TaskStore, tasks: TaskControl) -> None:
        self._context = context
        self._store = store
        self._tasks = tasks

    def delay(self, task: Task, error: str, now: Instant, out: Outbox) -> bool:
        """Keep a cancelled task open if it is performing an action, or has just done so. Return True if it stays."""
        if task.state is not TaskState.RUNNING:
            return False
        if task.is_cancelling:
            return True
        if now >= self._store.live(task).returning_until and not self._is_acting(task):
            return False
        task.terms = replace(task.terms, cancellation=(code_in(error), str(error)))
        task.warn(Code.CANCEL_UNCONFIRMED, "the cancellation waits for a once-only action, so the task may complete")
        self._tasks.save(task, now, out)
        self._store.commit(now, out)
        self.watch(task, now)
        return True

    def watch(self, task: Task, now: Instant, extra: int = 0) -> None:
        """Limit the wait, if the task has one. The function gets `extra` time to return."""

        def check(return_by: Instant, then: Instant, out: Outbox) -> None:
            if task.ended:
                return
            if self._is_acting(task):
                return_by = max(return_by, then + SECOND + RETURN_WITHIN)
            if then >= min(return_by, now + MAX_WAIT):
                self._tasks.terminate(task, TaskState.CANCELLED, "", then, out)
            else:
                self._context.timers.set(("cancellation", task.id), then + SECOND, partial(check, return_by))

        if task.is_cancelling:
            return_by = now + SECOND + RETURN_WITHIN + extra
            self._context.timers.set(("cancellation", task.id), now + SECOND, partial(check, return_by))

    def on_action_done(self, task: Task, now: Instant) -> None:
        if not task.ended:
            self._store.live(task).returning_until = now + IN_TRANSIT

    def on_new_work(self, task: Task, now: Instant, out: Outbox) -> bool:
        """Note that the function has continued instead of returning. Return True if it is being cancelled."""
        self._store.live(task).returning_until = 0
        cancelled = [one for one in (task, *self._store.ancestors(task)) if one.is_cancelling]
        if task.is_cancelling and not self._is_acting(task):
            self._tasks.terminate(task, TaskState.CANCELLED, "", now, out)
        return bool(cancelled)

    def settle(self, task: Task, state: TaskState, error: str) -> tuple[TaskState, str]:
        """Return the final state and error of a task that is about to end with these."""
        if task.is_cancelling and task.terms.cancellation is not None:
            task.withdraw_warning(Code.CANCEL_UNCONFIRMED)
            if state is TaskState.DONE and not self._must_undo(task):
                task.warn(Code.CANCEL_TOO_LATE, "it had already started a once-only action, and has completed")
            elif code_in(error) != Code.QUEEN_REPLACED:
                code, text = task.terms.cancellation
                state, error = TaskState.CANCELLED, text and Coded(code, text)
        if state is TaskState.CANCELLED and task.run and self._is_acting(task):
            error = note_unknown_outcome(task, error)
        return state, error

    def _must_undo(self, task: Task) -> bool:
        """Return True if the task is a subtask whose result nobody will use, and whose handlers can undo it."""
        with suppress(StoreError):
            is_unwanted = task.parent and task.terms.cancellation and task.terms.cancellation[1]
            return bool(is_unwanted and self._store.effect(task.key, task.step_key(HAS_HANDLERS)))
        return False

    def _is_acting(self, task: Task) -> bool:
        """Return True if the task's current run holds the grant of an unfinished action."""
        try:
            keys = [key for key in self._store.effect_sizes(task.key) if not key.startswith(STEP_PREFIX)]
            effects = filter(None, (self._store.effect(task.key, key) for key in keys))
            holders = [effect.holder for effect in effects if effect.holder and not effect.done]
        except StoreError:  # a damaged archive must not prevent a cancellation
            return False
        return any(holder.run == task.run and not holder.released for holder in holders)
