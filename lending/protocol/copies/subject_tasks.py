"""Finds the tasks that `task/rm` removes for a user, session or caller, and says what remains of their data."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Iterator, Sequence, Set

from msgspec.structs import replace

from lending.protocol.borrower.api.subjects import Subject
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.sessions.records import SessionRecords
from lending.protocol.effects.archive_io import Search
from mesh.protocol.core.context import Context
from mesh.protocol.core.names import unique_name
from wire.ids import SwarmId
from zenmesh.common.keys import is_default_key

MAX_NAMED = 5  # tasks or sessions, in the warnings
KEYS_FORGOTTEN = (
    "the removed tasks' keys are forgotten: submitting one again runs its task and once-only actions again"
)


def find_removable(
    context: Context, store: TaskStore, subject: Subject, search: Search, ids: Set[str]
) -> tuple[list[Search], list[str]]:
    """Return a search for each task to remove, and the warnings. Unless `ids` is empty, it limits the tasks.

    The archive cannot test a subject, so each search names an ID. Raises StoreError.
    """
    key = search.key if subject.caller else None  # as in `task/list`, it is the caller's own key
    search = replace(search, key=None if subject.caller else search.key)
    found = store.search(subject.narrow(replace(search, retention=None)), sys.maxsize)
    found = [task for task in found if subject.has_names_of(task) and (not ids or task.id in ids)]
    own = [task for task in found if subject.matches(task) and key in (None, _caller_key(task))]
    ended = [task for task in own if not _is_in_use(store, task)]
    warnings = [*_unfinished([task for task in own if not task.ended]), *_sessions(context, store, own)]
    if not subject.caller:
        for caller in sorted({_caller_name(context, task) for task in found if task.terms.caller}):
            warnings.append(f"requests from {caller} to your hosted agents were not removed: add --caller {caller}")
    if any(map(_has_own_key, ended)):
        warnings.append(KEYS_FORGOTTEN)
    return [replace(search, prefix=task.id) for task in ended], warnings


def _is_in_use(store: TaskStore, task: Task | None) -> bool:
    """Return True if the task or an ancestor has not ended. An open task would repeat a subtask that is missing."""
    while task is not None and task.ended:
        task = store.get(task.parent)
    return task is not None


def _caller_key(task: Task) -> str:
    return task.terms.request.key if task.terms.request else ""


def _caller_name(context: Context, task: Task) -> str:
    return unique_name(context.chain, SwarmId(task.terms.caller))


def _has_own_key(task: Task) -> bool:
    return not (task.parent or task.started_by or task.key == task.id or is_default_key(task.key))


def _unfinished(tasks: Sequence[Task]) -> Iterator[str]:
    if tasks:
        ids = ", ".join(task.id[:8] for task in tasks[:MAX_NAMED]) + ", …" * (len(tasks) > MAX_NAMED)
        yield (
            f"{len(tasks):,} unfinished task(s) remain, with their subtasks ({ids}): cancel them or wait for them,"
            " then repeat this command"
        )


def _sessions(context: Context, store: TaskStore, tasks: Sequence[Task]) -> Iterator[str]:
    by_key = {task.session_key: task for task in tasks if task.terms.session}
    heads = {key: SessionRecords(store).read_head(key) for key in by_key}
    remaining = [by_key[key] for key, head in heads.items() if head.size or head.owner]
    for task in remaining[:MAX_NAMED]:
        options = ["--caller", _caller_name(context, task)] if task.terms.caller else []
        command = shlex.join([task.type, task.terms.session, *options, *["--shared"] * store.is_shared])
        yield f"a session's state remains: erase it with `zenmesh session rm {command}`"
    if len(remaining) > MAX_NAMED:
        yield f"the states of {len(remaining) - MAX_NAMED:,} more sessions remain: see `zenmesh session list`"
