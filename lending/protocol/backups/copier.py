"""The queen's side of replication: sends the borrower's journal records to the backups, and to no other node.

    a step writes records ──► WORK_COPY ──► the backup stores them, with files ──► WORK_COPIED ──► messages are sent

The queen stops waiting for a backup that has been behind or disconnected for `PATIENCE`. However, the queen keeps
waiting if that backup may have taken over and has a copy of an open task. The queen must not spend that task's budget
or grant an effect without the backup's knowledge.

Before the queen starts a task or grants it an effect without a backup that may have that task's key, it records the
lag with the voters (see `lag.py`). It also records a cancellation, but does not wait for that.

The caller of a hosted agent repeats its request until it knows that the request was accepted. Such a task is
therefore granted no effect until either its caller or the backups know of it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from msgspec import Struct

from lending.protocol.backups.borrowed import BorrowedWork
from lending.protocol.backups.handover import TaskTransfer
from lending.protocol.backups.holding import MAX_HELD, ToLenders, Verdict
from lending.protocol.backups.lag import LagRecords, gap_record, reaches_other_voters, why_no_takeover
from lending.protocol.backups.messages import Record, WorkCopied
from lending.protocol.backups.replies import HeldReplies
from lending.protocol.backups.stream import Stream
from lending.protocol.borrower.notices import GrantAwaitsCaller, TaskEnded, TasksRemoved
from lending.protocol.borrower.records.attempt import task_of
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.steps.missed_grants import (
    ALL_KEYS,
    MissedGrants,
    cancellation_of,
    filter_of,
    is_known,
    lineage,
)
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.effects.agent_io import Before
from lending.protocol.hosted.messages import HostedRequest
from lending.protocol.messages.task_messages import EffectAnswer, TaskOrder
from lending.protocol.transfers.files import Files
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.errors import StoreError
from wire.ids import PeerId
from wire.time import SECOND, Instant, seconds
from wire.types import MessageType
from zenmesh import results
from zenmesh.codes import Code, Coded

PATIENCE = seconds(2)
LOOK_AGAIN = seconds(0.1)  # the polling interval while messages or replies are held back
WARN_AFTER = seconds(60)

MayBeReplaced = Callable[[Instant, Instant], bool]  # see `QuorumContact`


@dataclass(slots=True)
class _Backup:
    not_after_ms: int
    behind_since: Instant | None  # at or before the time of the first record that the backup is missing
    away_since: Instant | None  # when it disconnected
    newest_task: int  # the highest task number that the backup can have received
    confirmed: int | None = None  # the position of its last record; None until it has a snapshot
    stream: Stream | None = None
    sent: tuple[int, Instant] = (0, 0)  # the position and send time of the parcel in flight
    sent_task: int = 0  # `newest_task` when the parcel in flight was sent
    confirmed_task: int = 0  # it has received the open tasks up to this number
    lags_until: int = 0  # the position at which its lag is over
    lacks_voters: bool = False
    missing: int = 0  # the number of directories that it failed to fetch


class Copier(Service):
    """Maintains a replication stream to each connected backup. Must be registered after the borrower's services."""

    def __init__(
        self,
        context: Context,
        work: BorrowedWork,
        files: Files,
        held: ToLenders,
        may_be_replaced: MayBeReplaced,
        handover: TaskTransfer,
        lags: LagRecords,
        missed: MissedGrants,
    ) -> None:
        self._context = context
        self._work = work
        self._files = files
        self._held = held
        self._may_be_replaced = may_be_replaced
        self._handover = handover
        self._lags = lags
        self._missed = missed
        self._replies = HeldReplies()
        self._new_cancelled: list[Task] = []  # in this step
        self._cancelled: deque[tuple[int, Task]] = deque(maxlen=MAX_HELD)  # with their positions
        self._paused_since: Instant | None = None  # while a message is waiting for a lag to be recorded
        self._backups: dict[PeerId, _Backup] = {}
        self._position = 0  # the number of records written since startup
        held.is_premature = self._is_premature

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.WORK_COPIED: Inbound(WorkCopied, self._on_copied)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {TasksRemoved: self._on_removed, TaskEnded: self._on_ended}

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Update the set of backups from the chain."""
        context = self._context
        named = {PeerId(backup.peer): backup.not_after_ms for backup in context.own_backups()}
        if self._backups and not named:  # this node may have been replaced, so the replies need their warnings
            self._release_replies(self._position, now, out)
        for peer in [peer for peer in self._backups if peer not in named]:
            self._end_stream(self._backups.pop(peer))
        for peer, not_after_ms in named.items():
            backup = self._backups.setdefault(peer, _Backup(not_after_ms, now, now, self._work.store.last_number))
            backup.not_after_ms = not_after_ms
            if backup.stream is None and (link := context.links.get(peer)) is not None and link.established:
                self.linked(link, now, out)
        if named:
            self._held.holds = True
        elif self._held.holds:
            self.stop(now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        if (backup := self._backups.get(link.peer)) is not None:
            self._end_stream(backup)
            backup.away_since, gap = None, partial(self._gap, link.peer)
            backup.stream = Stream(self._context, link.peer, self._work.store, self._files, self._work.snapshot, gap)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        if (backup := self._backups.get(link.peer)) is not None:
            self._end_stream(backup)
            backup.away_since = now

    def stop(self, now: Instant, out: Outbox) -> None:
        """On shutdown, send all replies that were held back, so that no client is left waiting.

        Held messages to lenders are sent only if this node has no backups. If it has backups, the messages stay
        unsent, because a backup might not have stored the records that they depend on.
        """
        self._held.hold_messages(self._position)
        self._held.release(-1 if self._backups else self._position, self._judge, now, out)
        self._release_replies(self._position, now, out)
        self._held.holds = bool(self._backups)

    def end_step(self, now: Instant, out: Outbox) -> None:
        if not self._backups:
            return
        streams = [(one, one.stream) for one in self._backups.values() if one.stream and self._is_valid(one, now)]
        replies_to_change = self._replies.note_request(out)
        has_news = self._held.has_new or self._new_cancelled or any(stream.has_news for _, stream in streams)
        if has_news or replies_to_change or self._work.written(out):
            self._work.store.commit(now, out)  # a parcel must include all changes so far
        if records := self._work.written(out):
            self._position += len(records)
            for backup in self._backups.values():
                backup.behind_since = now if backup.behind_since is None else backup.behind_since
        holds_all = bool(records) and self._safe(now) < self._position
        if holds_all or replies_to_change:
            self._replies.hold(self._position, now + PATIENCE, out, only_changes=not holds_all)
        for backup, stream in streams:
            stream.add(records)
            if stream.has_news:
                backup.sent, backup.newest_task = (self._position, now), self._work.store.last_number
                backup.sent_task = backup.newest_task
                stream.send_next(now, out)
        if self._is_holding:
            self._release(now, out)

    @property
    def _is_holding(self) -> bool:
        return not self._held.is_empty or bool(self._replies or self._cancelled or self._new_cancelled)

    def _release(self, now: Instant, out: Outbox) -> None:
        safe = self._safe(now)
        self._held.hold_messages(self._position)
        self._cancelled += ((self._position, task) for task in self._new_cancelled)
        self._new_cancelled.clear()
        while self._cancelled and self._cancelled[0][0] <= safe:
            self._record_lag(*self._cancelled.popleft(), now, out)
        if self._held.release(safe, self._judge, now, out):
            self._paused_since = None
        elif self._paused_since is None:
            self._paused_since = now
        self._release_replies(safe, now, out)
        if self._is_holding and self._context.timers.when("held") is None:
            self._context.timers.set("held", now + LOOK_AGAIN, _wake)

    def _release_replies(self, position: int, now: Instant, out: Outbox) -> None:
        self._replies.release(position, lambda held_for: bool(self._lacking(held_for, now)), now, out)

    def _on_copied(self, link: Link, answer: WorkCopied, now: Instant, out: Outbox) -> None:
        backup = self._backups.get(link.peer)
        if backup is None or backup.stream is None or backup.stream.id != answer.stream:
            self._handover.on_copied(link, answer, now, out)
            return
        backup.lacks_voters = answer.lacks_voters
        if answer.unknown:
            self.linked(link, now, out)
        elif backup.stream.confirmed(answer, now, out):
            (backup.confirmed, sent), backup.missing = backup.sent, answer.missing
            backup.behind_since = None if backup.confirmed == self._position else sent
            backup.confirmed_task = backup.sent_task
            if backup.confirmed >= backup.lags_until and not backup.stream.is_copying:
                self._lags.clear(link.peer, now, out)

    def _on_ended(self, notice: TaskEnded, now: Instant, out: Outbox) -> None:
        if self._backups and notice.task.state is TaskState.CANCELLED and notice.task.code != Code.QUEEN_REPLACED:
            self._new_cancelled.append(notice.task)

    def _on_removed(self, notice: TasksRemoved, now: Instant, out: Outbox) -> None:
        """Send each backup a new snapshot, because the backup's records may contain text from the removed tasks."""
        for backup in self._backups.values():
            if backup.stream is not None:
                backup.stream.start_over()

    def _end_stream(self, backup: _Backup) -> None:
        if backup.stream is not None:
            backup.stream.close()
            backup.stream = None

    # waiting

    def _is_valid(self, backup: _Backup, now: Instant) -> bool:
        return backup.not_after_ms > self._context.chain_ms(now)

    def _safe(self, now: Instant) -> int:
        """Return the highest record position confirmed by all of the backups that the queen is waiting for."""
        awaited = (one.confirmed for one in self._backups.values() if self._is_awaited(one, now))
        return min((-1 if position is None else position for position in awaited), default=self._position)

    def _is_awaited(self, backup: _Backup, now: Instant) -> bool:
        if backup.behind_since is None or not self._is_valid(backup, now):
            return False
        since = backup.behind_since if backup.away_since is None else min(backup.behind_since, backup.away_since)
        return now < since + PATIENCE or (self._may_be_replaced(since, now) and self._has_open_task(backup))

    def _has_open_task(self, backup: _Backup) -> bool:
        return any(task.number <= backup.newest_task for task in self._work.store.all_active())

    # lags

    def _lacking(self, position: int, now: Instant) -> list[PeerId]:
        """Return the backups that could take over without the record at `position`."""
        valid = ((peer, one.confirmed) for peer, one in self._backups.items() if self._is_valid(one, now))
        return [peer for peer, confirmed in valid if confirmed is None or confirmed < position]

    def _gap(self, backup: PeerId, is_partial: bool) -> Record:
        """Until a backup has the ended tasks, it would repeat the subtasks of the open ones."""
        parents = (task for task in self._work.store.all_active() if task.subtasks)
        return gap_record(self._context, backup, filter_of(parents) if is_partial else 0)

    def _is_premature(self, body: Struct) -> bool:
        """Return True for a request to a hosted agent that the previous queen may have sent to another owner."""
        is_unsure = isinstance(body, HostedRequest) and bool(self._missed.incomplete())
        return is_unsure and (task := self._acting_task(body)) is not None and self._missed.awaits_voters(task)

    def _acting_task(self, body: Struct) -> Task | None:
        """Return the task that a message starts, or allows to perform a once-only action."""
        with suppress(StoreError):  # only an ended task is in the archive
            match body:
                case TaskOrder(run=run) | EffectAnswer(run=run, granted=True):
                    return self._work.store.get(task_of(run))
                case EffectAnswer(run=run, before=Before.UNKNOWN):
                    return self._work.store.get(task_of(run))
                case HostedRequest(key=key, work=work) if work is not None:
                    return self._work.store.with_key(key)
        return None

    def _judge(self, position: int, body: Struct, now: Instant, out: Outbox) -> Verdict:
        task = self._acting_task(body) if self._lacking(position, now) else None
        if task is not None and isinstance(body, EffectAnswer) and self._awaits_caller(position, task, now, out):
            return Verdict.DROP  # the lender repeats its request
        if task is None or self._record_lag(position, task, now, out):
            return Verdict.SEND
        return Verdict.DROP if task.ended else Verdict.WAIT

    def _awaits_caller(self, position: int, task: Task, now: Instant, out: Outbox) -> bool:
        """Return True if a backup could accept the hosted request behind a task as a new one."""
        if why_no_takeover(self._context):
            return False
        copied = min(self._backups[peer].confirmed_task for peer in self._lacking(position, now))
        with suppress(StoreError):
            tasks = lineage(self._work.store, task, copied)
            if unconfirmed := [one for one in tasks if one.number > copied and one.terms.is_unconfirmed]:
                out.notify(GrantAwaitsCaller(unconfirmed[0]))
            return bool(unconfirmed)
        return True

    def _record_lag(self, position: int, task: Task, now: Instant, out: Outbox) -> bool:
        """Return True if no backup could repeat the task without knowing that it lacks the record at `position`."""
        is_recorded, store = True, self._work.store
        for peer in self._lacking(position, now):
            backup = self._backups[peer]
            try:
                tasks = lineage(store, task, backup.confirmed_task)
                keys = filter_of(tasks) if any(is_known(store, one, backup.newest_task) for one in tasks) else 0
            except StoreError:
                keys = ALL_KEYS
            if keys:
                keys |= cancellation_of(task) if task.state is TaskState.CANCELLED else 0
                backup.lags_until = max(backup.lags_until, position)
                # A new queen waits for the actions that were granted before this node's lease ended, but no others.
                is_recorded &= self._lags.add(peer, keys, now, out) and not self._may_be_replaced(0, now)
        return is_recorded

    # reports

    def status(self, now: Instant) -> Mapping[str, object]:
        rows = {peer: self._row(backup, now) for peer, backup in self._backups.items()}
        return {"backups": rows} if rows else {}

    def _row(self, backup: _Backup, now: Instant) -> results.BackupCopy:
        stream, since = backup.stream, now if backup.behind_since is None else backup.behind_since
        state: results.CopyState
        if not self._is_valid(backup, now):
            state = "expired"
        elif stream is None:
            state = "unreachable"
        elif backup.lacks_voters and reaches_other_voters(self._context):
            state = "connecting"
        else:
            state = "copying" if stream.is_copying else "linked"
        row: results.BackupCopy = {
            "state": state,
            "changes": None if backup.confirmed is None else self._position - backup.confirmed,
            "behind_s": None if backup.confirmed is None else round((now - since) / SECOND, 1),
            "missing_directories": backup.missing,
        }
        if why := why_no_takeover(self._context):
            row["obstacle"] = why
        elif not reaches_other_voters(self._context):
            row["obstacle"] = "too few of the other voters are online"
        return row

    def _is_cut_off(self, peer: PeerId, backup: _Backup, now: Instant) -> bool:
        link = self._context.links.get(peer)
        return link is not None and now > link.since + WARN_AFTER and self._row(backup, now)["state"] == "connecting"

    def warnings(self, now: Instant) -> Iterator[str]:
        for peer, backup in self._backups.items():
            behind = 0 if backup.behind_since is None else now - backup.behind_since
            is_paused = self._paused_since is not None and now > self._paused_since + PATIENCE
            if behind > PATIENCE and (is_paused or self._is_awaited(backup, now)) and not self._held.is_empty:
                yield Coded(
                    Code.BACKUP_NOT_READY,
                    f"tasks are paused because the backup {peer} may have taken over; they resume when that backup"
                    " or more members respond",
                )
            elif self._is_cut_off(peer, backup, now):
                yield Coded(
                    Code.BACKUP_NOT_READY,
                    f"the backup {peer} could not take over, because it reaches too few of the other voters: run"
                    " `zenmesh peers` on its machine",
                )
            elif self._position and (behind > WARN_AFTER or backup.missing):
                yield Coded(
                    Code.BACKUP_NOT_READY,
                    f"the backup {peer} is missing some of this node's work: see `zenmesh backup list`",
                )


def _wake(now: Instant, out: Outbox) -> None:
    """A timer callback that does nothing. Firing the timer makes the node process a step, which calls `end_step`."""
