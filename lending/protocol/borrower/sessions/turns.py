"""Runs the tasks of a session one at a time, and commits the session's state with each successful result.

    a task is ready ──► it joins its session's line ──► it has the turn ──it ends──► the next task has the turn

A task keeps its turn through retries and suspensions. Only the open tasks record the line, in their `Terms`.

A worker sends its new state before its result, and this node keeps it in memory. The result names the state by its
digest, so a result whose state was lost is retried instead of accepted. The records are then written in this order:
the state, the task, the session's head. The task's record is the commit point: `begin` writes a missing head.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from msgspec.structs import replace

from lending.protocol.borrower.records.store import RETRY_AFTER, TaskStore
from lending.protocol.borrower.records.task import STOP_MS, Task
from lending.protocol.borrower.sessions.records import Head, SessionRecords
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.effects.archive_io import session_key
from lending.protocol.messages.step_messages import state_digest
from lending.protocol.messages.task_messages import MAX_STATE_IN_ORDER, TaskResult
from mesh.protocol.core.context import Context
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.time import MILLISECOND, Instant
from zenmesh.codes import Code, Coded

_STATE_LOST = "the session's new state was lost before the result arrived"


@dataclass(slots=True)
class _Line:
    """The open tasks of one session. A line exists only while it has tasks or is paused."""

    tasks: dict[str, Task] = field(default_factory=dict)  # by ID
    holder: Task | None = None  # the task that has the turn. If it has ended, the head has yet to be written
    head: Head | None = None  # a cache, so that ending a task need not read the archive
    new_state: bytes | None = None  # from the holder's worker
    stopping: str = ""  # the run of an ended task, which may still be executing


class SessionTurns:
    """`start` queues a task that has been given its turn."""

    def __init__(self, context: Context, store: TaskStore, start: Callable[[Task, Instant, Outbox], None]) -> None:
        self.records = SessionRecords(store)
        self._context = context
        self._store = store
        self._start = start
        self._lines: dict[str, _Line] = {}  # by `session_key`
        self._began_ms = 0

    def begin(self, now: Instant, out: Outbox) -> None:
        """Rebuild the lines. They are paused until the other services have begun, and have added any cleanups."""
        self._lines, self._began_ms = {}, self._context.wall_ms(now)
        for task in self._store.all_active():
            if task.terms.place:
                self._lines.setdefault(task.session_key, _Line()).tasks[task.id] = task
        ended = (task for task in self._store.unarchived() if not (task.copied or task.code == Code.QUEEN_REPLACED))
        for task in (*sorted(ended, key=lambda task: task.terms.turn), *self._store.all_active()):
            if task.terms.turn:
                self._lines.setdefault(task.session_key, _Line()).holder = task
        for key, line in self._lines.items():
            is_written = self._write_head(key, line, now, out)
            self._pause(key, now + (1 if is_written else RETRY_AFTER))

    def open_tasks(self, key: str) -> list[Task]:
        """Return the tasks in a session's line, in the order in which they run."""
        return sorted(self._lines[key].tasks.values(), key=_rank) if key in self._lines else []

    def count(self, key: str) -> int:
        return len(self._lines[key].tasks) if key in self._lines else 0

    def busy_keys(self) -> list[str]:
        return [key for key, line in self._lines.items() if line.tasks]

    def holder(self, key: str) -> Task | None:
        """Return the open task that has a session's turn."""
        holder = self._lines[key].holder if key in self._lines else None
        return None if holder is None or holder.ended else holder

    def reason(self, task: Task) -> Coded:
        """Return why a task is waiting in its session's line."""
        holder = self.holder(task.session_key)
        what = "the previous task to stop" if holder is None else holder.label
        return Coded(Code.WAITS_FOR_SESSION, f"it waits for {what} in its session")

    def remove(self, key: str, now: Instant, out: Outbox, applies: tuple[int, ...] = ()) -> bool:
        """Erase a session that has no open tasks. Return False if this node did not have it. Raises StoreError.

        The removal is recorded even then: after a restore or a takeover, an owner may have the session.
        """
        line = self._lines.get(key, _Line())
        self._end_turn(key, line, now, out)
        head = self._head(key, line)
        line.head = head.removed(self._context.wall_ms(now), applies)
        self.records.remove(key, line.head, now, out)
        return bool(head.task)

    def confirm_removal(self, key: str, owner: bytes, now: Instant, out: Outbox) -> None:
        """Record that `owner` has applied a session's latest removal. Raises StoreError."""
        head = self._head(key, line := self._lines.get(key, _Line()))
        others = tuple(one for one in head.removed_from if one != owner)
        line.head = replace(head, was_removed=False, removed_from=others)
        self.records.write_head(key, line.head, now, out)

    # taking turns

    def join(self, task: Task, now: Instant) -> bool:
        """Put a task in its session's line, unless it is there already. Return True if it has the turn."""
        line = self._lines.setdefault(key := task.session_key, _Line())
        if task.id not in line.tasks:
            last = max((one.terms.place for one in line.tasks.values()), default=0)
            task.terms = replace(task.terms, place=last + 1)
            line.tasks[task.id] = task
            self._store.save(task, now)
        return len(line.tasks) == 1 and self._give_turn(key, line, now) is task

    def _give_turn(self, key: str, line: _Line, now: Instant) -> Task | None:
        if line.holder is not None or self._context.timers.when(("session", key)) is not None:
            return None
        try:
            head = self._head(key, line)
        except StoreError:
            self._pause(key, now + RETRY_AFTER)
            return None
        left_ms = head.updated_ms + STOP_MS - self._context.wall_ms(now)
        if head.may_be_running and head.updated_ms <= self._began_ms and 0 < left_ms <= STOP_MS:
            self._pause(key, now + left_ms * MILLISECOND)  # a restart has interrupted the wait
            return None
        task = line.holder = min(line.tasks.values(), key=_rank)
        start_state = task.terms.start_state if task.cleans_up else head.digest
        task.terms = replace(task.terms, turn=head.turn + 1, start_state=start_state)
        self._store.save(task, now)
        return task

    def _pause(self, key: str, until: Instant) -> None:
        self._context.timers.set(("session", key), until, partial(self._advance, key))

    def _advance(self, key: str, now: Instant, out: Outbox) -> None:
        if (line := self._lines.get(key)) is None:
            return
        line.stopping = ""
        if not self._write_head(key, line, now, out):
            self._pause(key, now + RETRY_AFTER)
        elif not line.tasks:
            del self._lines[key]
        elif (task := self._give_turn(key, line, now)) is not None:
            self._start(task, now, out)

    def on_run_ended(self, task: Task, run: str, now: Instant) -> None:
        """Stop waiting for a run that was still executing when its task ended."""
        if (line := self._lines.get(task.session_key)) is not None and line.stopping == run:
            self._pause(task.session_key, now + 1)

    # the state

    def head_of(self, task: Task) -> Head:
        """Return the head of a task's session. It is empty if the task has none. Raises StoreError."""
        return self.read_head(task.session_key) if task.terms.session else Head()

    def read_head(self, key: str) -> Head:
        """Raises StoreError."""
        return self._head(key, self._lines.get(key, _Line()))

    def is_name_taken(self, task: Task, owner: bytes) -> bool:
        """Return True if `owner` has a session of the same name that serves another caller. Raises StoreError.

        A hosted agent has separate sessions for each of its callers, but is itself a single caller to `owner`.
        """
        prefix = session_key(task.type, task.terms.session, b"")
        keys = {*self._store.session_keys(prefix, "", sys.maxsize), *(k for k in self._lines if k.startswith(prefix))}
        for key in sorted(keys - {task.session_key}):
            head, holder = self.read_head(key), self.holder(key)
            if owner in (head.owner, *head.removed_from) or (holder is not None and holder.terms.owner == owner):
                return True
        return False

    def read_state(self, task: Task) -> bytes | None:
        """Return the state that a task started from, or None if this node no longer has it. Raises StoreError."""
        head = self.head_of(task)
        return self.records.read_state(task.session_key, head) if head.digest == task.terms.start_state else None

    def state_for_order(self, task: Task) -> bytes:
        """Return `TaskOrder.session_state`, which saves the agent three requests, or b"" if it must ask."""
        store = self._store
        if task.terms.turn and not (task.cleans_up or task.terms.has_superseded):
            with suppress(StoreError):
                if self.head_of(task).size <= MAX_STATE_IN_ORDER and not store.effect_sizes(task.key):
                    return self.read_state(task) or b""
        return b""

    def offer_state(self, task: Task, state: bytes) -> None:
        """Keep the state that the current run of a task wants to commit with its result. Raises StoreError."""
        line = self._lines[key := task.session_key]
        self._head(key, line)
        line.new_state = state

    def check_result(self, task: Task, result: TaskResult) -> TaskResult:
        """Return the result of an open task, or a lost run if the result must not be committed."""
        if not (task.terms.turn and result.is_good):
            return result
        if result.run != task.run:  # the current run may still be executing, so the next task could not start
            return replace(result, lost=True)
        line = self._lines[task.session_key]
        if not result.session_state:
            line.new_state = None
        elif line.new_state is None or state_digest(line.new_state) != result.session_state:
            return replace(result, lost=True, trouble=True, error=_STATE_LOST)
        return result

    def before_end(self, task: Task, state: TaskState, now: Instant, out: Outbox) -> None:
        """Store the new state of a task that is about to succeed, and discard that of any other."""
        if task.terms.turn and (line := self._lines.get(task.session_key)) is not None:
            if state is TaskState.DONE and line.new_state is not None and line.head is not None:
                self.records.write_spare(task, line.head, line.new_state, now, out)
            else:
                line.new_state = None

    def after_end(self, task: Task, now: Instant, out: Outbox) -> None:
        """Take an ended task out of its line, and pass on its turn."""
        if (line := self._lines.get(key := task.session_key)) is None or line.tasks.pop(task.id, None) is None:
            return
        if line.holder is not task:
            return
        if task.code == Code.QUEEN_REPLACED:  # the session continues at the new queen
            line.holder = line.head = None
        if task.state is TaskState.DONE:
            self._context.timers.cancel(("session", key))
            self._advance(key, now, out)
            return
        self._write_head(key, line, now, out)
        line.stopping = task.run if _may_be_running(task) else ""
        self._pause(key, now + (STOP_MS * MILLISECOND if line.stopping else 1))  # its cleanup joins in this step

    def _head(self, key: str, line: _Line) -> Head:
        if line.head is None:
            line.head = self.records.read_head(key)
        return line.head

    def _write_head(self, key: str, line: _Line, now: Instant, out: Outbox) -> bool:
        """Record the end of the line's holder, if it has ended. Return False if the archive cannot be read."""
        try:
            self._end_turn(key, line, now, out)
        except StoreError:
            return False
        return True

    def _end_turn(self, key: str, line: _Line, now: Instant, out: Outbox) -> None:
        if (task := line.holder) is None or not task.ended:
            return
        head, state = self._head(key, line), line.new_state
        if state is None and task.state is TaskState.DONE:  # a crash may have followed `before_end`
            state = self.records.read_spare(task, head)
        line.holder = line.new_state = None
        if head.turn < task.terms.turn:
            ended = replace(head, turn=task.terms.turn, task=task.id, updated_ms=task.ended_ms)
            line.head = replace(ended, owner=head.owner or task.terms.owner, may_be_running=_may_be_running(task))
            if state is None:
                self.records.write_head(key, line.head, now, out)
            else:
                line.head = self.records.switch_state(key, line.head, state, now, out)


def _rank(task: Task) -> tuple[bool, bool, int]:
    return not task.terms.turn, not task.cleans_up, task.terms.place


def _may_be_running(task: Task) -> bool:
    return bool(task.attempts) and not task.attempts[-1].answered
