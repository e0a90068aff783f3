"""The successor's side of a task transfer after a failover.

"Extras" are tasks that ended at the replaced queen without the successor's knowledge. How an extra is merged depends
on the task's state at the successor:

- Unknown: the task is stored.
- Open, failed or cancelled: if the task is done at the old queen, it becomes done with that result. If it was
  cancelled at the old queen and is still open here, it ends.
- Done: the task keeps its result. If it is also done at the old queen, both runs are counted.
- Removed: the task stays removed.

A task that the takeover has interrupted changes nothing, except that `lost_work.py` reports what is missing.

The successor knows that a task was removed because its request to delete the old queen's copy is still pending. The
old queen does not confirm deletion requests until the transfer is complete.
"""

from __future__ import annotations

from collections.abc import Sequence, Set
from contextlib import suppress
from itertools import count

from msgspec.structs import replace

from lending.protocol.backups.lost_work import (
    keep_lost_messages,
    keep_lost_task,
    mailbox_keys,
    stored_messages,
    warn_of_lost_steering,
)
from lending.protocol.backups.messages import Parcel
from lending.protocol.borrower.mailbox.records import Message, message_in
from lending.protocol.borrower.notices import TasksHandedOver
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import MAX_ATTEMPTS, Effect, Task
from lending.protocol.borrower.records.upgrade import decode_task
from lending.protocol.borrower.scheduling.budgets import COUNTED_TURNS
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.config import config_of
from lending.protocol.costs.spending import NO_USAGE
from lending.protocol.costs.usage import DAY_MS, KEEP_DAYS
from lending.protocol.effects.archive_io import STEP_PREFIX, Search
from mesh.protocol.core.context import Context
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.errors import StoreError
from wire.time import Instant
from zenmesh.codes import Code, Coded

PASSED_OVER = "after a takeover, the conversation continued from an earlier turn, so this turn was skipped"
NOT_IN_SESSION = "after a takeover, the session continued from an earlier state, without this task's changes"
TOO_LATE = "the task was cancelled at the previous queen, but its backup took over and completed it"

_OUTCOME = (  # the fields of a task that come with its result
    *("value", "exit_status", "output", "output_files", "exact", "result_files", "log"),
    *("at", "agent", "conversation", "keeper", "checkpoint", "check", "plan", "heard", "commit", "noted"),
    *("blocked", "awaits", "comparison", "combination", "works_on", "swarms", "batch", "review", "diff", "builds_on"),
    *("awaits_code", "first_turn"),
)


class Extras:
    """Merges a replaced queen's parcels into this node's tasks. Merging a parcel is idempotent."""

    def __init__(self, context: Context, store: TaskStore, tasks: Tasks) -> None:
        self._context = context
        self._store = store
        self._tasks = tasks

    def take(self, parcel: Parcel, removed: Set[str], missing: Set[bytes], now: Instant, out: Outbox) -> None:
        """Merge a parcel's ended tasks and their effects into this node's store. Raises RemoteError.

        Tasks in `removed` are ignored. A task that needs a directory in `missing` is skipped, and is requested again
        on the next connection.
        """
        tasks = [decode_task(body) for kind, body in parcel.records if kind == RecordKind.TASK]
        effects = [cbor.decode_as(body, Effect) for kind, body in parcel.records if kind == RecordKind.EFFECT]
        tasks = [task for task in tasks if task.ended and task.id not in removed and self._is_recent(task, now)]
        lost: dict[str, list[Message]] = {}
        # Effects come first, because a task that was stored before a crash is not requested again.
        for task in tasks:
            with suppress(StoreError):
                lost[task.id] = self._take_effects(
                    task, [one for one in effects if one.task_key == task.key], now, out
                )
        for task in sorted(tasks, key=self._rank):
            with suppress(StoreError):
                if missing.isdisjoint(task.roots):
                    self._take(task, now, out)
                if lost.get(task.id) and (warned := keep_lost_messages(self._store, task, lost[task.id], now, out)):
                    self._tasks.changed(warned, now, out)
        self._store.commit(now, out)
        out.notify(TasksHandedOver())

    def _take_effects(self, extra: Task, effects: Sequence[Effect], now: Instant, out: Outbox) -> list[Message]:
        """Store the effects that this node lacks. Return the messages that may be lost instead of storing them.

        Messages are stored only together with the outcome that they led to. An open task would receive them late.
        """
        store, is_interrupted = self._store, extra.code == Code.QUEEN_REPLACED
        messages = list(dict.fromkeys(filter(None, (message_in(extra, effect) for effect in effects))))
        if (known := store.get(extra.id)) is None:
            is_final, fits = not is_interrupted, store.with_key(extra.key) is None
        else:
            was_taken = known.copied and known.state is extra.state is TaskState.DONE
            is_final = was_taken or _is_better(extra, known)
            fits = set(stored_messages(store, extra)) <= set(messages)
        withheld = () if is_final and fits else messages
        skipped = {key for one in withheld for key in mailbox_keys(extra, one.name, one.position)}
        for effect in effects:
            is_skipped = effect.key in skipped or (is_interrupted and effect.key.startswith(STEP_PREFIX))
            if not is_skipped and store.effect(effect.task_key, effect.key) is None:
                store.keep_effect(effect, now, out)
        return [] if is_final else messages

    def _is_recent(self, task: Task, now: Instant) -> bool:
        """Return True if the task ended within this node's retention period.

        An older task is not merged, because this node would already have expired it. Merging it could even bring back
        a task that the user removed, since the record of that removal expires too.
        """
        days = min(KEEP_DAYS, config_of(self._context).archive_days)
        since_ms = task.submitted_ms if self._may_have_expired(task) else task.ended_ms
        return since_ms >= self._context.wall_ms(now) - days * DAY_MS

    def _may_have_expired(self, task: Task) -> bool:
        """An interrupted task may have ended on this node long before the old queen learned of the takeover."""
        with suppress(StoreError):
            return task.code == Code.QUEEN_REPLACED and self._store.get(task.id) is None
        return True

    def _rank(self, extra: Task) -> tuple[bool, bool]:
        """Return a sort key that determines the order in which transferred tasks are merged.

        Tasks that are still open on this node are merged last, and running tasks last of all. Merging a result can
        start other open tasks, and this order avoids starting a task that the same parcel reports as done.
        """
        own = self._store.active(extra.id)
        return own is not None, own is not None and own.state is TaskState.RUNNING

    def _take(self, extra: Task, now: Instant, out: Outbox) -> None:
        known = self._store.get(extra.id)
        if extra.code == Code.QUEEN_REPLACED:
            if known is None:
                self._place(extra)
                keep_lost_task(self._store, extra, now)
            elif warned := warn_of_lost_steering(self._store, extra, known, now):
                self._tasks.changed(warned, now, out)
        elif known is None:
            self._place(extra)
            if extra.terms.session and extra.state is TaskState.DONE:
                extra.warn(Code.LATER_WORK, NOT_IN_SESSION)
            self._store.keep_copy(extra, now)
        elif extra.state is TaskState.CANCELLED and extra.code != Code.PARENT_ENDED:
            # PARENT_ENDED is excluded because such a subtask is cancelled only if its parent also ends on this node.
            self._tasks.terminate(known, TaskState.CANCELLED, Coded(extra.code, extra.error), now, out)
            if known.state is TaskState.DONE and (own := self._store.whole(known)) is not None:
                own.warn(Code.CANCEL_TOO_LATE, TOO_LATE)
                self._store.save(own, now)
        elif extra.state is TaskState.DONE and (own := self._store.whole(known)) is not None:
            if _is_better(extra, own):
                self._finish(own, extra, now, out)
            elif own.lacks_runs_of(extra):
                _count_runs(own, extra)
                self._store.save(own, now)

    def _place(self, turn: Task) -> None:
        """Renumber a transferred turn so that it sorts before the turns that this node added after the failover."""
        if (before := self._store.get(turn.continues)) is None:
            return
        turns = self._store.search(Search(conversation=turn.conversation), COUNTED_TURNS)
        own = (one for one in turns if not one.copied and (one.state is TaskState.DONE or not one.ended))
        if (first := min((one.number for one in own if one.number > before.number), default=None)) is None:
            return
        turn.warn(Code.LATER_WORK, PASSED_OVER)
        if turn.number >= first:
            last = max(one.number for one in (before, *turns) if one.number < first)
            turn.number = next(filter(self._is_free, count(last + 1)))

    def _is_free(self, number: int) -> bool:
        return all(task.number != number for task in self._store.search(Search(before=number + 1), 1))

    def _finish(self, own: Task, extra: Task, now: Instant, out: Outbox) -> None:
        """Complete a task with the result from the old queen, and stop the task's current run."""
        if extra.roots and not self._store.has_files(extra, now):
            return
        if self._store.get(extra.next_turn) is not None:
            own.next_turn = own.next_turn or extra.next_turn
        if not own.attempts:
            own.attempt, own.run, own.lender = extra.attempt, extra.run, extra.lender
        own.leave("an earlier attempt finished first", self._context.wall_ms(now))
        _count_runs(own, extra)
        for name in _OUTCOME:
            setattr(own, name, getattr(extra, name))
        own.copied = True
        self._tasks.terminate(own, TaskState.DONE, "", now, out)
        own.state, own.error, own.lines = TaskState.DONE, "", extra.lines  # even if it had already ended
        self._store.save(own, now)
        self._tasks.changed(own, now, out)


def _is_better(extra: Task, own: Task) -> bool:
    """Return True if the old queen's result replaces this node's outcome. A session's state is not transferred."""
    return extra.state is TaskState.DONE and own.state is not TaskState.DONE and not own.terms.session


def _count_runs(own: Task, extra: Task) -> None:
    """Merge the runs and usage from `extra`, the old queen's copy of a task, into `own`, this node's copy.

    The last attempt of `own` stays last: the added runs are inserted before it.
    """
    known = {(one.run, one.lender) for one in own.attempts}
    others = [one for one in extra.attempts if (one.run, one.lender) not in known]
    spent = {one.run: one.usage for one in own.attempts}
    new = [replace(one, usage=spent.get(one.run, NO_USAGE)) for one in others[: MAX_ATTEMPTS - len(own.attempts)]]
    own.attempts = (*own.attempts[:-1], *new, *own.attempts[-1:])
    for theirs in extra.attempts:
        if (ours := own.attempt_of(theirs.run)) is not None:
            own.budget.count(ours, theirs.usage - ours.usage)
            if theirs.answered:
                ours.answered, ours.ended_ms, ours.cause = True, theirs.ended_ms, theirs.cause
                if all(one.run != theirs.run for one in extra.reserved):
                    own.budget.release(theirs.run)
    if extra.comparison:  # the usage of an ended comparison is the total of its attempts
        own.usage += extra.usage - own.usage
        own.subtask_tokens, own.subtask_micro_usd = extra.subtask_tokens, extra.subtask_micro_usd
    else:
        own.subtask_tokens = max(own.subtask_tokens, extra.subtask_tokens)
        own.subtask_micro_usd = max(own.subtask_micro_usd, extra.subtask_micro_usd)
