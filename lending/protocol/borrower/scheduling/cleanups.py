"""Starts the task that runs a cancelled task's `on_cancel` handlers.

    a task is cancelled, and its worker has stored HAS_HANDLERS (in either order) ──► a cleanup task

A failed task keeps its steps for a retry, so it gets a cleanup only if it is cancelled afterwards. It stays FAILED.
Cancelling a task also cancels its failed subtasks, including those of the earlier tasks with its key.

A cleanup task has the cancelled task's key and input, so it inherits its steps like any rerun. Its worker replays
them, runs the handlers, and starts nothing else. It then ends as CANCELLED, so that the key never seems to have
succeeded. If a handler keeps failing, it ends as FAILED, and can be retried. It has no parent, batch or deadline, and
`task/cancel` stops it only with `abandon_cleanup`.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.borrower.api.derivation import derive_rerun
from lending.protocol.borrower.api.failures import failed_subtasks, rerun_of, why_no_input
from lending.protocol.borrower.api.replies import Refused
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.notices import HandlersRegistered, RunStopped, TaskEnded
from lending.protocol.borrower.records.store import RETRY_AFTER
from lending.protocol.borrower.records.task import STOP_MS, Task
from lending.protocol.borrower.steps.durable_steps import StepLimit, Steps
from lending.protocol.borrower.steps.starts import start_of_cleanup
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.effects.agent_io import StepResult
from mesh.protocol.commands import FailureKind
from mesh.protocol.core.service import OnNotice
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.time import Instant
from zenmesh.agent_contract import CANCELLED, HAS_HANDLERS
from zenmesh.codes import Code

RETRIES = 2


class Cleanups(TaskService):
    """Has no records of its own: a cancelled task needs a cleanup as long as it is the newest task with its key."""

    def __init__(self, borrower: BorrowerState, steps: Steps) -> None:
        super().__init__(borrower)
        self._steps = steps
        self._tasks.cancel_failed = self._cancel_failed

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return dict.fromkeys((TaskEnded, HandlersRegistered), self._on_notice) | {RunStopped: self._on_stopped}

    def begin(self, now: Instant, out: Outbox) -> None:
        for task in self._store.unarchived():  # a crash may have come between a cancellation and its cleanup
            self._consider(task, now, out)

    def _on_notice(self, notice: TaskEnded | HandlersRegistered, now: Instant, out: Outbox) -> None:
        self._consider(notice.task, now, out)

    def _on_stopped(self, notice: RunStopped, now: Instant, out: Outbox) -> None:
        with suppress(StoreError):
            cleanup = self._store.with_key(notice.task.key)
            if (
                cleanup is not None
                and cleanup.cleans_up == notice.task.id
                and not (cleanup.attempts or cleanup.ended)
            ):
                self._tasks.unblock(cleanup, now, out)
                self._tasks.may_begin(now, out)

    def _consider(self, task: Task, now: Instant, out: Outbox) -> None:
        if task.state is not TaskState.CANCELLED or not (task.attempts or task.reuses_key):
            return
        # After a takeover, the task continues at the new queen.
        if task.cleans_up or task.copied or task.restored or task.code == Code.QUEEN_REPLACED:
            return
        try:
            if (failed := failed_subtasks(self._store, task)) and rerun_of(self._store, task) is None:
                for one in failed:
                    with suppress(Refused):  # cancelling the subtask itself shows the reason
                        self._cancel_failed(one, now, out)
            if self._steps.get(task, HAS_HANDLERS) is None:
                return
            newest = self._store.with_key(task.key)
            if newest is not None and newest.id == task.id and (whole := self._store.whole(newest)) is not None:
                self._start(whole, now, out)
        except StoreError:
            self._context.timers.set(("cleanup", task.id), now + RETRY_AFTER, partial(self._consider, task))

    def _cancel_failed(self, task: Task, now: Instant, out: Outbox) -> bool:
        """Start the cleanups of a failed task and its failed subtasks. Return False if there is nothing to undo.

        Raises Refused and StoreError.
        """
        short, rerun = task.id[:8], rerun_of(self._store, task)
        if task.cleans_up or (rerun is not None and rerun.cleans_up):
            return False
        if rerun is not None:
            raise Refused(
                FailureKind.REJECTED, f"task {short} was retried as task {rerun.id[:8]}: cancel that instead"
            )
        has_handlers, failed = self._steps.get(task, HAS_HANDLERS) is not None, failed_subtasks(self._store, task)
        if (has_handlers or failed or task.terms.owner) and (why := self._obstacle(task, now)):
            raise Refused(FailureKind.REJECTED, f"cannot undo the steps of task {short}: {why}")
        started = [self._cancel_failed(one, now, out) for one in failed]
        if (whole := self._store.whole(task)) is not None and has_handlers:
            self._start(whole, now, out)
        elif whole is not None and self._tasks.hosted is not None:
            started.append(self._tasks.hosted.cancel_failed(whole, now, out))
        return has_handlers or any(started)

    def _obstacle(self, failed: Task, now: Instant) -> str:
        if failed.copied and self._context.backup() is not None:
            return "this node is a backup: cancel the task on the queen's node"
        if failed.restored and not self._store.is_shared:
            return "it was restored from an archive of the home, and may have run since"
        if failed.dismissed:
            return "it was dismissed, or has been run again by a task that was removed"
        return why_no_input(self._store, failed, now)

    def _start(self, cancelled: Task, now: Instant, out: Outbox) -> None:
        task = derive_rerun(self._context, cancelled, now, cleans_up=cancelled.id)
        task.summary, task.digest, task.repo = cancelled.summary, cancelled.digest, cancelled.repo
        if cancelled.parent:
            task.terms = replace(task.terms, start=start_of_cleanup(self._store, cancelled, self._context.me.swarm))
        task.after, task.blocked = cancelled.after, bool(cancelled.after)
        task.retries, task.deadline_ms, task.in_batch = RETRIES, None, ""
        if task.lease is not None and self._tasks.borrowing.find(task.lease) is None:
            task.lease = None
        if cancelled.attempts and not cancelled.attempts[-1].answered:
            task.not_before_ms = task.submitted_ms + STOP_MS  # so that no handler overlaps with the last step
        with suppress(StepLimit):  # tells the worker of a later task with this key that the steps have been undone
            self._steps.put(cancelled, CANCELLED, StepResult(b"null", kind="history"), now, out)
        cancelled.warn(Code.CLEANUP_STARTED, f"its on_cancel handlers run as task {task.id[:8]}")
        self._store.save(cancelled, now)
        self._tasks.add(task, now, out)
        self._store.commit(now, out)
        self._tasks.may_begin(now, out)
