"""Finds a task by its key, returns its input, and runs it again or dismisses it.

`task/retry` submits a new task with the failed task's key, input and settings. Steps, once-only effects and the keys
of subtasks all derive from the key, so the new task continues where the failed one stopped. Only the newest task of a
key can be retried, which makes the operation idempotent.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from lending.protocol.borrower.api.derivation import derive_rerun
from lending.protocol.borrower.api.failures import rerun_of, why_no_input, why_not_retryable
from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.api.submission import Submission
from lending.protocol.borrower.notices import OwnerAsks
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.obstacles import LEASE_ENDED
from lending.protocol.borrower.steps.durable_steps import StepLimit, Steps
from lending.protocol.borrower.steps.replay_warnings import list_replay_warnings
from lending.protocol.commands.task_commands import Id, Key, TaskOperation, TaskState
from lending.protocol.effects.agent_io import StepResult
from lending.protocol.effects.archive_io import Search
from mesh.protocol.commands import FailureKind, ServiceOperation, operation
from mesh.protocol.core.service import OnCommand, OnNotice
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.time import Instant
from zenmesh import results
from zenmesh.agent_contract import ACCEPTED, MAX_STEPS, warning_id
from zenmesh.codes import Code, Coded

MAX_RETRIED = 100  # tasks per request; each may have 1 MiB of input to read
MAX_FOLLOWED = 16  # tasks with one key, so that an owner cannot create any number of them
_ACCEPTED_FOR_KEY = ". Its warning has been accepted for the next task with its key"


@operation("task/find")
class TaskFind(ServiceOperation):
    """Return the newest task with a key, without its result."""

    key: Key
    """The key that the task was submitted with."""


@operation("task/input")
class TaskGetInput(TaskOperation):
    """Return a task's full input. If the input is large, return the directory that contains it."""


@operation("task/retry")
class TaskRetry(ServiceOperation):
    """Run failed or cancelled tasks again, as new tasks with the same key, input and options.

    A task that has already been run again is skipped, so the request is idempotent. To select tasks by a filter, call
    `task/list` with `unresolved`.
    """

    tasks: Annotated[tuple[Id, ...], Meta(max_length=MAX_RETRIED)]
    """The IDs of the tasks, or prefixes of them."""
    dry_run: bool = False
    """Only report which tasks would be started."""
    accept_warnings: bool = False
    """Continue after the replay warnings that have stopped these tasks or their subtasks."""


@operation("task/dismiss")
class TaskDismiss(ServiceOperation):
    """Remove failed tasks from the `unresolved` filter. They can still be retried or cancelled by their IDs."""

    tasks: Annotated[tuple[Id, ...], Meta(max_length=MAX_RETRIED)]
    """The IDs of the tasks, or prefixes of them."""


class Reruns(TaskService):
    """Handles `task/find`, `task/input`, `task/retry` and `task/dismiss`."""

    def __init__(self, borrower: BorrowerState, submission: Submission, steps: Steps) -> None:
        super().__init__(borrower)
        self._submission = submission
        self._steps = steps

    def commands(self) -> Mapping[type, OnCommand]:
        return {
            TaskFind: refusable(self._find),
            TaskGetInput: refusable(self._input),
            TaskRetry: refusable(self._retry),
            TaskDismiss: refusable(self._dismiss),
        }

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {OwnerAsks: self._follow_owner}

    def _find(self, request_id: int, operation: TaskFind, now: Instant, out: Outbox) -> None:
        if (task := self._store.with_key(operation.key)) is None:
            why = f"no task has the key {operation.key!r}: it was not submitted on this node, or was removed"
            raise Refused(FailureKind.USAGE, Coded(Code.UNKNOWN_TASK, why))
        self._answers.reply(request_id, self._answers.row(task, now, results=False), now, out)

    def _input(self, request_id: int, operation: TaskGetInput, now: Instant, out: Outbox) -> None:
        task = self._answers.find(operation.task)
        if why := why_no_input(self._store, task, now):
            raise Refused(FailureKind.REJECTED, why)
        task = self._answers.whole(task)
        result: results.TaskInput = {
            "id": task.id,
            "input": None if task.input_files else b64encode(task.input).decode(),
            "input_files": task.input_files.hex() if task.input_files else None,
            "json": not task.raw,
        }
        self._answers.reply(request_id, result, now, out)

    def _retry(self, request_id: int, operation: TaskRetry, now: Instant, out: Outbox) -> None:
        found = {task.id: task for task in map(self._answers.find, operation.tasks)}
        rows = [self._retry_one(task, operation, now, out) for task in found.values()]
        self._tasks.may_begin(now, out)
        result = results.Retried(started=sum(row["started"] for row in rows), tasks=rows)
        self._answers.reply(request_id, result, now, out)

    def _dismiss(self, request_id: int, operation: TaskDismiss, now: Instant, out: Outbox) -> None:
        found = {task.id: task for task in map(self._answers.find, operation.tasks)}
        failed = [task for task in found.values() if task.state is TaskState.FAILED]
        for task in map(self._answers.whole, failed):
            task.terms = replace(task.terms, is_set_aside=True)
            self._store.save(task, now)
        self._answers.reply(request_id, results.Dismissed(dismissed=len(failed)), now, out)

    def _follow_owner(self, notice: OwnerAsks, now: Instant, out: Outbox) -> None:
        """Retry a failed request. The new task follows the owner's rerun, and so receives its question."""
        with suppress(Refused, StoreError):  # the owner repeats its message
            failed = notice.task
            # In a session with open tasks, the retry would get its turn only after the owner's rerun has lost it.
            may_follow = not self._tasks.sessions.count(failed.session_key)
            may_follow &= len(self._store.search(Search(key=failed.key), MAX_FOLLOWED)) < MAX_FOLLOWED
            if failed.usage.total:  # a retry renews the spending limits, which only this node's user may do
                may_follow &= failed.max_tokens is None and failed.max_micro_usd is None
            if may_follow and self._retry_one(failed, TaskRetry(tasks=()), now, out)["retried_as"]:
                self._tasks.may_begin(now, out)
                return
            why = f"{failed.at} has rerun the request, which now has a question for you: retry to receive it"
            if why not in failed.own_warnings:
                (whole := self._answers.whole(failed)).warn(Code.LENDER_WARNING, why)
                self._store.save(whole, now)

    def _retry_one(self, failed: Task, operation: TaskRetry, now: Instant, out: Outbox) -> results.RetriedTask:
        row = results.RetriedTask(id=failed.id, key=failed.key, started=False, retried_as=None, reason=None)
        try:
            if (rerun := rerun_of(self._store, failed)) is not None:
                return {**row, "retried_as": rerun.id}
            accepts = operation.accept_warnings and not operation.dry_run
            if why := why_not_retryable(self._store, failed, now):  # it may still be submitted again with its key
                is_failed = failed.state is TaskState.FAILED and not failed.copied
                is_accepted = accepts and is_failed and self._accept_warnings(failed, now, out)
                return {**row, "reason": why + (_ACCEPTED_FOR_KEY if is_accepted else "")}
            task = self._rerun(failed, now)
            if accepts:
                self._accept_warnings(failed, now, out)
        except (Refused, StoreError, StepLimit) as error:
            return {**row, "reason": str(error)}
        if operation.dry_run:
            return {**row, "started": True}
        self._tasks.add(task, now, out)
        self._store.mark_fetched(failed, now)  # a full archive then evicts the failure before its rerun
        return {**row, "started": True, "retried_as": task.id}

    def _accept_warnings(self, failed: Task, now: Instant, out: Outbox) -> bool:
        """Store steps that let the workers continue. Only they know which of a task's warnings has stopped it.

        Return False if there are no warnings.
        """
        tasks = [failed]
        for task in tasks:
            for warning in list_replay_warnings(task):
                name = ACCEPTED + warning_id(task.cleans_up or task.id, warning)  # the ID that the worker has seen
                self._steps.put(task, name, StepResult(b"null", kind="history"), now, out)
            if task.subtasks:
                tasks += self._store.search(Search(parent=task.id, state=TaskState.FAILED), MAX_STEPS)
        return any(map(list_replay_warnings, tasks))

    def _rerun(self, failed: Task, now: Instant) -> Task:
        """Build the task that reruns `failed`, without queueing it. Raises Refused and StoreError."""
        if failed.copied and self._context.backup() is not None:  # the queen would not learn of the retry
            raise Refused(FailureKind.REJECTED, "this node is a backup: retry the task on the queen's node")
        if self._context.me.peer in self._context.successors():
            raise Refused(FailureKind.REJECTED, "another node took over as queen: retry the task on that node")
        if failed.restored and not self._store.is_shared:  # the records of its later once-only actions are lost
            why = "it was restored from an archive of the home, and may have already run: check, and submit it again"
            raise Refused(FailureKind.REJECTED, why)
        if failed.lease is not None and self._tasks.borrowing.find(failed.lease) is None:
            raise Refused(FailureKind.REJECTED, LEASE_ENDED)
        task = derive_rerun(self._context, self._answers.whole(failed), now)
        task.cleans_up = failed.cleans_up
        task.describe()
        self._submission.check_new(task, now)
        return task
