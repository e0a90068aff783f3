"""Decides whether new tasks may join their session, and cancels the tasks that they replace."""

from __future__ import annotations

from collections.abc import Sequence

from lending.protocol.borrower.api.replies import Refused
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.borrower.sessions.superseded import collect_superseded, write_superseded
from lending.protocol.borrower.sessions.turns import SessionTurns
from lending.protocol.commands.task_commands import IfBusy
from mesh.protocol.commands import FailureKind
from mesh.protocol.outbox import Outbox
from wire.time import Instant
from zenmesh.codes import Code, Coded

MAX_OPEN = 1000  # tasks in one session


def check_session(store: TaskStore, turns: SessionTurns, new: Sequence[Task], if_busy: IfBusy | None) -> None:
    """Raise Refused unless these tasks, which have the same settings, may join their session."""
    task, key = new[0], new[0].session_key
    if not key:
        if if_busy is not None:
            raise Refused(FailureKind.USAGE, "--if-busy requires --session (in Python: session=)")
        return
    if task.continues or task.comparison:
        raise Refused(FailureKind.USAGE, "--session cannot be used with --continue or --best-of")
    if if_busy in ("cancel", "reject") and (task.blocked or task.is_delayed or task.batch):
        raise Refused(FailureKind.USAGE, f"--if-busy {if_busy} requires a single task that starts now")
    name, count = task.terms.session, turns.count(key)
    if task.parent and _waits_for_ancestor(store, turns, task):
        why = f"deadlock: the session {name!r} is held by this task or an ancestor, or by a task that waits for them"
        raise Refused(FailureKind.REJECTED, Coded(Code.DEADLOCK, why))
    if if_busy == "cancel" and _holds_turn(store, turns, store.active(task.started_by), key):
        raise Refused(FailureKind.REJECTED, f"a task cannot cancel the session {name!r}, because it is running in it")
    if if_busy == "reject" and count:
        why = f"the session {name!r} is busy with {turns.open_tasks(key)[0].label}"
        raise Refused(FailureKind.REJECTED, Coded(Code.SESSION_BUSY, why))
    is_from_task = task.parent or store.active(task.started_by)  # a rejection would fail accepted work
    if len(new) + (0 if if_busy == "cancel" else count) > MAX_OPEN and not is_from_task:
        why = f"a session is limited to {MAX_OPEN:,} unfinished tasks, and {name!r} has {count:,}"
        raise Refused(FailureKind.REJECTED, Coded(Code.SESSION_BUSY, why), 1.0)


def add_superseding(store: TaskStore, tasks: Tasks, new: Task, now: Instant, out: Outbox) -> None:
    """Add `new` with the inputs of its session's open tasks, after cancelling those. Cleanups continue."""
    why = Coded(Code.SUPERSEDED, f"{new.label} replaced it in its session")
    cancelled = [task for task in tasks.sessions.open_tasks(new.session_key) if not task.cleans_up]
    turns = collect_superseded(store, cancelled)
    for task in reversed(cancelled):
        tasks.cancel(task, why, now, out)
    tasks.add(new, now, out)
    write_superseded(store, new, turns, now, out)


def is_final(task: Task) -> bool:
    """Return True if repeating the key of an unsuccessful task must not run it again.

    A redelivered message would otherwise replace the message that replaced it, or resume steps that were undone.
    """
    code = task.terms.cancellation[0] if task.terms.cancellation else task.code  # a hosted turn may have failed first
    return bool(task.terms.session) and (code == Code.SUPERSEDED or bool(task.cleans_up))


def _holds_turn(store: TaskStore, turns: SessionTurns, task: Task | None, key: str) -> bool:
    """Return True if a task or one of its ancestors has a session's turn."""
    return task is not None and any(one is turns.holder(key) for one in (task, *store.ancestors(task)))


def _waits_for_ancestor(store: TaskStore, turns: SessionTurns, task: Task) -> bool:
    """Return True if a new subtask would wait forever, assuming that every task waits for all its subtasks."""
    ancestors = {one.id for one in store.ancestors(task)}
    keys = [task.session_key]
    for key in keys:  # the list grows as further sessions are found
        if (holder := turns.holder(key)) is None:
            continue
        if holder.id in ancestors:
            return True
        if holder.subtasks:
            waiting = (one for one in store.all_active() if one.awaits_session and one.parent)
            below = (one for one in waiting if any(above is holder for above in store.ancestors(one)))
            keys += dict.fromkeys(one.session_key for one in below if one.session_key not in keys)
    return False
