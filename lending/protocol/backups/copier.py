"""The queen's side of replication: sends the borrower's journal records to the backups, and to no other node.

    a step writes records ──► WORK_COPY ──► the backup stores them, with files ──► WORK_COPIED ──► messages are sent

The queen stops waiting for a backup that has been behind or disconnected for `PATIENCE`. However, the queen keeps
waiting if that backup may have taken over and has a copy of an open task. The queen must not spend that task's budget
or grant an effect without the backup's knowledge.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

from msgspec import Struct

from lending.protocol.backups.borrowed import BorrowedWork
from lending.protocol.backups.handover import TaskTransfer
from lending.protocol.backups.holding import ToLenders
from lending.protocol.backups.messages import WorkCopied
from lending.protocol.backups.stream import Stream, is_older
from lending.protocol.borrower.notices import TasksRemoved
from lending.protocol.transfers.files import Files
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.features import Feature
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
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
    missing: int = 0  # the number of directories that it failed to fetch
    too_old: bool = False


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
    ) -> None:
        self._context = context
        self._work = work
        self._files = files
        self._held = held
        self._may_be_replaced = may_be_replaced
        self._handover = handover
        self._backups: dict[PeerId, _Backup] = {}
        self._position = 0  # the number of records written since startup
        work.store.older_successor = self._older_backup

    def _older_backup(self) -> str:
        older = (peer for peer in self._backups if is_older(self._context, peer))
        return next((f"the borrower's backup {peer}" for peer in older), "")

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.WORK_COPIED: Inbound(WorkCopied, self._on_copied)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {TasksRemoved: self._on_removed}

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Update the set of backups from the chain."""
        context = self._context
        named = {PeerId(backup.peer): backup.not_after_ms for backup in context.own_backups()}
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
            backup.away_since, backup.too_old = None, Feature.TAKEOVERS not in link.features
            if not backup.too_old:
                backup.stream = Stream(self._context, link.peer, self._work.store, self._files, self._work.snapshot)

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
        self._held.release(-1 if self._backups else self._position, now + PATIENCE, out)
        self._held.holds = bool(self._backups)

    def end_step(self, now: Instant, out: Outbox) -> None:
        if not self._backups:
            return
        streams = [(one, one.stream) for one in self._backups.values() if one.stream and self._is_valid(one, now)]
        if self._held.has_new or self._work.written(out) or any(stream.has_news for _, stream in streams):
            self._work.store.commit(now, out)  # a parcel must include all changes so far
        if records := self._work.written(out):
            self._position += len(records)
            for backup in self._backups.values():
                backup.behind_since = now if backup.behind_since is None else backup.behind_since
            if self._safe(now) < self._position:
                self._held.hold_replies(self._position, now + PATIENCE, out)
        for backup, stream in streams:
            stream.add(records)
            if stream.has_news:
                backup.sent, backup.newest_task = (self._position, now), self._work.store.last_number
                stream.send_next(now, out)
        if not self._held.is_empty:
            self._release(now, out)

    def _release(self, now: Instant, out: Outbox) -> None:
        self._held.hold_messages(self._position)
        self._held.release(self._safe(now), now, out)
        if not self._held.is_empty and self._context.timers.when("held") is None:
            self._context.timers.set("held", now + LOOK_AGAIN, _wake)

    def _on_copied(self, link: Link, answer: WorkCopied, now: Instant, out: Outbox) -> None:
        backup = self._backups.get(link.peer)
        if backup is None or backup.stream is None or backup.stream.id != answer.stream:
            self._handover.on_copied(link, answer, now, out)
        elif answer.unknown:
            self.linked(link, now, out)
        elif backup.stream.confirmed(answer, now, out):
            (backup.confirmed, sent), backup.missing = backup.sent, answer.missing
            backup.behind_since = None if backup.confirmed == self._position else sent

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
        if backup.behind_since is None or backup.too_old or not self._is_valid(backup, now):
            return False
        since = backup.behind_since if backup.away_since is None else min(backup.behind_since, backup.away_since)
        return now < since + PATIENCE or (self._may_be_replaced(since, now) and self._has_open_task(backup))

    def _has_open_task(self, backup: _Backup) -> bool:
        return any(task.number <= backup.newest_task for task in self._work.store.all_active())

    # reports

    def status(self, now: Instant) -> Mapping[str, object]:
        rows = {peer: self._row(backup, now) for peer, backup in self._backups.items()}
        return {"backups": rows} if rows else {}

    def _row(self, backup: _Backup, now: Instant) -> results.BackupCopy:
        stream, since = backup.stream, now if backup.behind_since is None else backup.behind_since
        state: results.CopyState
        if not self._is_valid(backup, now):
            state = "expired"
        elif backup.too_old or stream is None:
            state = "too_old" if backup.too_old else "unreachable"
        else:
            state = "copying" if stream.is_copying else "linked"
        return {
            "state": state,
            "changes": None if backup.confirmed is None else self._position - backup.confirmed,
            "behind_s": None if backup.confirmed is None else round((now - since) / SECOND, 1),
            "missing_directories": backup.missing,
        }

    def warnings(self, now: Instant) -> Iterator[str]:
        for peer, backup in self._backups.items():
            behind = 0 if backup.behind_since is None else now - backup.behind_since
            if behind > PATIENCE and self._is_awaited(backup, now) and not self._held.is_empty:
                yield Coded(
                    Code.BACKUP_NOT_READY,
                    f"tasks are paused because the backup {peer} may have taken over; they resume when that backup"
                    " or more members respond",
                )
            elif self._position and (behind > WARN_AFTER or backup.missing):
                yield Coded(
                    Code.BACKUP_NOT_READY,
                    f"the backup {peer} is missing some of this node's work: see `zenmesh backup list`",
                )


def _wake(now: Instant, out: Outbox) -> None:
    """A timer callback that does nothing. Firing the timer makes the node process a step, which calls `end_step`."""
