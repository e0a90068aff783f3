"""Determines which failed tasks still need attention.

A task is *rerun* by a newer task with the same key, whether `task/retry` or a repeated submission created that task.
From then on, only the newer task can need attention.
"""

from __future__ import annotations

from collections.abc import Sequence

from lending.protocol.borrower.api.same_input import MAX_SEARCHED
from lending.protocol.borrower.records.store import DAY_MS, KEEP_FILES_MS, TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.effects.archive_io import Search, subtask_prefix
from wire.time import Instant
from zenmesh.agent_contract import HAS_HANDLERS
from zenmesh.codes import Code

UNSUCCESSFUL = (TaskState.FAILED, TaskState.CANCELLED)


def rerun_of(store: TaskStore, task: Task) -> Task | None:
    """Return the newest task that reruns an unsuccessful task, if any. Raises StoreError."""
    newest = store.with_key(task.key) if task.state in UNSUCCESSFUL else None
    return None if newest is None or newest.id == task.id else newest


def failed_subtasks(store: TaskStore, task: Task) -> list[Task]:
    """Return the failed subtasks of all the tasks with this key, unless they were run again. Raises StoreError."""
    if not (task.subtasks or task.reuses_key):
        return []
    found = store.search(Search(key_prefix=subtask_prefix(task.key), state=TaskState.FAILED), MAX_SEARCHED)
    return [one for one in found if one.parent and rerun_of(store, one) is None]  # a started task has no parent


def has_steps_to_undo(store: TaskStore, task: Task) -> bool:
    """Return True if a task has failed, and it or a failed subtask has `on_cancel` handlers. Raises StoreError."""
    return task.state is TaskState.FAILED and (
        store.effect(task.key, task.step_key(HAS_HANDLERS)) is not None
        or any(has_steps_to_undo(store, one) for one in failed_subtasks(store, task))
    )


def why_no_input(store: TaskStore, task: Task, now: Instant) -> str:
    """Return why a task's input is no longer stored, or "" if it is. Raises StoreError."""
    if not task.has_input:
        return "the task's input was not kept, because it ended before zenmesh 0.9"
    if task.input_files and not store.has_files(task, now):
        return f"the task's input has expired: a large input is kept for {KEEP_FILES_MS // DAY_MS} days"
    return ""


def why_not_retryable(store: TaskStore, task: Task, now: Instant) -> str:
    """Return why `task/retry` does not apply to a task, or "" if it does. Raises StoreError."""
    short = task.id[:8]
    if task.state not in UNSUCCESSFUL:
        return "it has succeeded" if task.ended else "it has not ended"
    if task.code == Code.CLEANED_UP:
        return "its on_cancel handlers have undone its steps: submit it with a new key"
    if owner := task.parent or task.charged_to:
        return f"it is part of task {owner[:8]}: retry that task instead"
    if task.in_plan:
        return "it is a step of a plan: run the plan again"
    if task.turn.conversation_id and not _stands_alone(store, task):
        return f"it is a turn of a conversation: run `zenmesh task submit --continue {short} --text …`"
    # The user's ignore rules may have changed, and only the client can apply them.
    if task.repo or task.attachments or task.personal:
        return "it sent a repository or other files for a coding agent, which may have changed: submit it again"
    if task.files and not store.has_files(task, now):
        return f"its files were kept for only {KEEP_FILES_MS // DAY_MS} days: submit it again"
    if task.after:
        return "it depends on other tasks: submit it again with --after"
    if task.dismissed:
        return "it was dismissed, or has already been run again by a task that was removed: submit it again"
    return why_no_input(store, task, now)


def _stands_alone(store: TaskStore, turn: Task) -> bool:
    """Return True if a task is a conversation only because its agent has saved some state."""
    if turn.continues or turn.repo or turn.works_on or turn.read_only:
        return False
    return len(store.search(Search(conversation=turn.conversation), 2)) < 2


def is_unresolved(store: TaskStore, task: Task, now: Instant) -> bool:
    """Return True if a task is waiting for someone to retry it. Raises StoreError."""
    return not (task.terms.is_set_aside or why_not_retryable(store, task, now)) and rerun_of(store, task) is None


def keep_resolved(store: TaskStore, removed: Sequence[Task], now: Instant) -> None:
    """Before tasks are removed, dismiss the failures that they reran, which would otherwise be unresolved again."""
    ids = {task.id for task in removed}
    for task in removed:
        for earlier in store.search(Search(key=task.key, before=task.number), 1) if task.reuses_key else ():
            if earlier.id in ids or why_not_retryable(store, earlier, now):
                continue
            if whole := store.whole(earlier):
                whole.dismissed = True
                store.save(whole, now)
