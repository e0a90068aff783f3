"""The queen's side of replication: sends its changes to the backups, and says nothing until they have them.

    a step writes records ──► WORK_COPY ──► the backup stores them, with files ──► WORK_COPIED ──► replies, messages

A *position* counts the queen's changes: the borrower's journal records, and the batches of the swarm's own log. Every
reply and every message about work waits until each awaited backup has confirmed the position of its step. No other
service needs to know about this. `Eligibility` decides which backups are awaited, from the progress reported here.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec import Struct

from lending.protocol.backups.borrowed import BorrowedWork
from lending.protocol.backups.holding import HeldArchiveWrite, ToLenders
from lending.protocol.backups.messages import LogHeads, WorkCopied, own_log_heads
from lending.protocol.backups.receiver import reaches_other_voters
from lending.protocol.backups.replies import HeldReplies
from lending.protocol.backups.stream import Stream
from lending.protocol.borrower.notices import TasksRemoved
from lending.protocol.effects.archive_io import ArchiveWritten
from lending.protocol.transfers.files import Files
from mesh.protocol.commands import Failure, FailureKind
from mesh.protocol.core.context import Context
from mesh.protocol.core.eligible_backups import AwaitedBackups, Progress, why_no_takeover
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.ids import PeerId
from wire.time import SECOND, Instant, seconds
from wire.types import MessageType
from zenmesh import results
from zenmesh.codes import Code, Coded

PATIENCE = seconds(2)  # a backup has stalled if something has waited for it this long without progress
LONGEST_WAIT = seconds(8)  # even with progress, such as on a large file: the lease renewals are waiting too
LOOK_AGAIN = seconds(0.1)  # the polling interval while something is held back, or a backup lacks a batch
WARN_AFTER = seconds(60)

_INTERRUPTED = Failure(
    kind=FailureKind.NO_QUORUM,
    message="this node has stopped or was replaced as queen before its backups confirmed the request, which may still"
    " take effect: check the result on the current queen",
    retry_after_s=1.0,
)
_NOT_ARCHIVED = ArchiveWritten(
    error=Coded(Code.BACKUP_NOT_READY, "a backup that could take over is not responding: see `zenmesh backup list`")
)


class _Sent(NamedTuple):
    """The queen's state when it sent a parcel."""

    position: int = -1
    at: Instant = 0
    log: LogHeads = ()


@dataclass(slots=True)
class _Backup:
    not_after_ms: int
    behind_since: Instant | None  # at or before the time of the first change that the backup is missing
    progress_at: Instant  # when it last received something
    unlinked_at: Instant
    confirmed: int = -1  # it has everything up to this position
    stream: Stream | None = None
    sent: _Sent = field(default_factory=_Sent)  # the latest parcel of the stream
    ask_at: Instant | None = None  # when to ask again whether it has the batches that it lacked
    served: int = 0  # bytes of the files of the parcel in flight
    is_following: bool = False  # it has confirmed a position on this stream
    has_stalled: bool = False  # and has not confirmed a parcel promptly since
    lacks_voters: bool = False
    missing: int = 0  # the number of directories that this node could not give it


class Copier(Service):
    """Maintains a stream to each connected backup. Must be registered after every service that writes."""

    def __init__(
        self,
        context: Context,
        eligibility: AwaitedBackups,
        lease_end: Callable[[Instant], Instant | None],
        work: BorrowedWork,
        files: Files,
        held: ToLenders,
        operations: Collection[type],
    ) -> None:
        self._context = context
        self._eligibility = eligibility
        self._work = work
        self._files = files
        self._held = held
        self._replies = HeldReplies(operations, lease_end)
        self._archiving = HeldArchiveWrite()
        self._backups: dict[PeerId, _Backup] = {}
        self._position = 0  # 0 stands for everything before the first backup or the start of this process
        self._released = 0  # nothing beyond this position has been acknowledged
        self._log_hash = b""  # of the last batch that `_position` counts

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.WORK_COPIED: Inbound(WorkCopied, self._on_copied)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {TasksRemoved: self._on_removed}

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Update the set of backups from the chain."""
        context = self._context
        named = {PeerId(backup.peer): backup.not_after_ms for backup in context.own_backups()}
        if self._backups and not named:
            self._held.hold_messages(self._position, now)
            if context.me.peer in context.successors():
                self._replies.hold(self._position, now, out)
                self._replies.fail(_INTERRUPTED, out)
            self._held.release(self._position, now, out)  # a replaced queen discards them
            self._archiving.release(self._position, out)
            self._replies.release(self._position, now, now, out)
        for peer in [peer for peer in self._backups if peer not in named]:
            self._end_stream(self._backups.pop(peer))
        for peer, not_after_ms in named.items():
            backup = self._backups.setdefault(peer, _Backup(not_after_ms, now, now, now))
            if not self._is_valid(backup, now):  # its stream has skipped records, and it may have been renewed
                self._end_stream(backup)
            backup.not_after_ms = not_after_ms
            if backup.stream is None and (link := context.links.get(peer)) is not None and link.established:
                self.linked(link, now, out)
        self._held.holds = bool(named)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        if (backup := self._backups.get(link.peer)) is not None:
            self._end_stream(backup)
            backup.stream = Stream(self._context, link.peer, self._work.store, self._files, self._work.snapshot)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        if (backup := self._backups.get(link.peer)) is not None:
            self._end_stream(backup)
            backup.unlinked_at = now

    def stop(self, now: Instant, out: Outbox) -> None:
        """Fail the requests that the backups have not confirmed, so that no client is left waiting."""
        self.end_step(now, out)
        self._replies.fail(_INTERRUPTED, out)

    def end_step(self, now: Instant, out: Outbox) -> None:
        if not self._backups:
            self._replies.let_pass(out)
            if out.request is not None and self._context.me.peer in self._context.successors():
                self._replies.refuse_change(out)
            return
        streams = [(one, one.stream) for one in self._backups.values() if one.stream and self._is_valid(one, now)]
        has_written = bool(self._work.written(out))
        self._replies.note_request(has_written, out)
        is_speaking = self._held.has_new or self._replies.acknowledges(out)
        if has_written or is_speaking or any(self._is_due(one, now) for one, _ in streams):
            self._work.store.commit(now, out)  # a position, and a parcel, must include all changes so far
        records, head = self._work.written(out), self._context.replica.head(self._context.me.author)
        has_new_batch = head is not None and head.hash != self._log_hash
        if records or has_new_batch:
            self._position += len(records) + has_new_batch
            self._log_hash = head.hash if head else b""
            for backup in self._backups.values():
                backup.behind_since = now if backup.behind_since is None else backup.behind_since
        for backup, stream in streams:
            stream.add(records)
            if self._is_due(backup, now):
                self._send(backup, stream, now, out)
        self._held.hold_messages(self._position, now)
        self._replies.hold(self._position, now, out)
        self._archiving.hold(self._position, now, out)
        self._release(now, out)

    # sending

    def _is_due(self, backup: _Backup, now: Instant) -> bool:
        """Return True if a parcel should be sent now. An empty one asks for the backup's position in the log."""
        if backup.stream is None or not backup.stream.parts.is_idle:
            return False
        is_asking = backup.ask_at is not None and now >= backup.ask_at
        return backup.stream.has_news or backup.sent.position < self._position or is_asking

    def _send(self, backup: _Backup, stream: Stream, now: Instant, out: Outbox) -> None:
        backup.sent = _Sent(self._position, now, own_log_heads(self._context))
        backup.ask_at, backup.served = None, 0
        stream.send_next(now, out)

    def _on_copied(self, link: Link, answer: WorkCopied, now: Instant, out: Outbox) -> None:
        backup = self._backups.get(link.peer)
        if backup is None or backup.stream is None or backup.stream.parts.id != answer.stream:
            return
        backup.lacks_voters, backup.missing = answer.lacks_voters, answer.missing
        if answer.unknown:
            self.linked(link, now, out)
        elif not backup.stream.parts.expects(answer):
            return
        elif not backup.stream.confirmed(answer, now, out) or backup.stream.is_copying:
            backup.progress_at = now
        elif _lacks_batches(answer, backup.sent.log):
            backup.ask_at = now + LOOK_AGAIN
            self._context.timers.set(("log", link.peer), backup.ask_at, _wake)
            self._context.links.ask(link.peer, now + 1)  # a probe starts a sync session
        else:
            backup.confirmed, backup.progress_at, backup.is_following = backup.sent.position, now, True
            backup.behind_since = None if backup.confirmed == self._position else backup.sent.at
            backup.has_stalled &= now >= backup.sent.at + PATIENCE and backup.confirmed < self._position

    def _on_removed(self, notice: TasksRemoved, now: Instant, out: Outbox) -> None:
        """Send each backup a new snapshot, because the backup's records may contain text from the removed tasks."""
        for backup in self._backups.values():
            if backup.stream is not None:
                backup.stream.start_over()

    def _end_stream(self, backup: _Backup) -> None:
        if backup.stream is not None:
            backup.stream.parts.close()
        backup.stream, backup.is_following = None, False

    def _is_valid(self, backup: _Backup, now: Instant) -> bool:
        return backup.not_after_ms > self._context.chain_ms(now)

    # waiting

    def _release(self, now: Instant, out: Outbox) -> None:
        for peer, backup in self._backups.items():
            self._eligibility.report(peer, self._progress(peer, backup, now), now, out)
        if not self._is_holding:
            return
        awaited = self._awaited(now)
        safe = min((backup.confirmed for backup in awaited), default=self._position)
        self._released = max(self._released, safe)
        self._held.release(safe, now, out)
        self._archiving.release(safe, out)
        if self._work.store.is_removing and self._eligibility.failure(now) is not None and self._archiving.discard():
            self._context.timers.set("refuse write", now + 1, lambda then, late: late.notify(_NOT_ARCHIVED))
        are_healthy = all(backup.is_following and not backup.has_stalled for backup in awaited)
        self._replies.release(safe, now - PATIENCE if are_healthy else now, now, out)
        if self._replies and (failure := self._eligibility.failure(now)) is not None:
            self._replies.fail(failure, out)
        if self._is_holding and self._context.timers.when("held") is None:
            self._context.timers.set("held", now + LOOK_AGAIN, _wake)

    @property
    def _is_holding(self) -> bool:
        return bool(self._replies) or not self._held.is_empty or self._archiving.waiting_since is not None

    def _awaited(self, now: Instant) -> list[_Backup]:
        return [self._backups[peer] for peer in self._eligibility.awaited(now) if peer in self._backups]

    def _progress(self, peer: PeerId, backup: _Backup, now: Instant) -> Progress:
        if not backup.has_stalled and backup.behind_since is not None and peer in self._eligibility.awaited(now):
            backup.has_stalled = self._is_stalling(backup, backup.behind_since, now)
        if backup.has_stalled:
            return Progress.STALLED
        if not backup.is_following:
            return Progress.COPYING
        return Progress.COMPLETE if backup.confirmed >= self._released else Progress.FOLLOWING

    def _is_stalling(self, backup: _Backup, behind_since: Instant, now: Instant) -> bool:
        """Return True if held output has waited too long for this backup. Merely being offline does not count."""
        held = self._held, self._replies, self._archiving
        waits = [one.waiting_since for one in held if one.waiting_since is not None]
        if not waits:
            return False
        if backup.stream is not None and (served := backup.stream.parts.served) != backup.served:
            backup.served, backup.progress_at = served, now
        since = max(min(waits), behind_since)
        return now >= min(max(since, backup.progress_at) + PATIENCE, since + LONGEST_WAIT)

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
            state = "linked" if backup.is_following and not stream.is_copying else "copying"
        row: results.BackupCopy = {
            "state": state,
            "changes": None if backup.confirmed < 0 else self._position - backup.confirmed,
            "behind_s": None if backup.confirmed < 0 else round((now - since) / SECOND, 1),
            "missing_directories": backup.missing,
        }
        member = self._context.chain.member(self._context.me.swarm)
        if member is not None and (why := why_no_takeover(self._context, member)):
            row["obstacle"] = why
        elif not reaches_other_voters(self._context):
            row["obstacle"] = "too few of the other voters are online"
        return row

    def warnings(self, now: Instant) -> Iterator[str]:
        awaited = self._awaited(now)  # an absent backup stays eligible until a change waits for it
        if awaited and all(one.stream is None and now > one.unlinked_at + WARN_AFTER for one in awaited):
            yield Coded(
                Code.BACKUP_NOT_READY,
                "every eligible backup is unreachable, so none could take over now: start one, and see `zenmesh"
                " backup list`",
            )
        for peer, backup in self._backups.items():
            link = self._context.links.get(peer)
            if link and now > link.since + WARN_AFTER and self._row(backup, now)["state"] == "connecting":
                yield Coded(
                    Code.BACKUP_NOT_READY,
                    f"the backup {peer} could not take over, because it reaches too few of the other voters: run"
                    " `zenmesh peers` on its machine",
                )


def _lacks_batches(answer: WorkCopied, log: LogHeads) -> bool:
    """Return True if the backup is behind `log`. A 0.11 backup never is: it receives batches before the parcel."""
    held = dict(log if answer.log is None else answer.log)
    return any(held.get(term, 0) < seq for term, seq in log)


def _wake(now: Instant, out: Outbox) -> None:
    """A timer callback that does nothing. Firing the timer makes the node process a step, which calls `end_step`."""
