"""Applies the shared log to this voter's archive of finished tasks, and trims the log.

The log holds only the journal of the open tasks, from its latest snapshot on. Finished tasks, with their keys, steps
and once-only effects, move to the archive. Every voter applies the same writes in the same order, so a new leader
already has them, and reads only the log.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

from msgspec import Struct, msgpack

from lending.protocol.archive_io import ArchiveWritten, WriteArchive
from lending.protocol.borrower.store import RETRY_AFTER
from lending.protocol.shared.archive_io import (
    CopiedPage,
    SharedArchiveUpdated,
    SharedTaskArchive,
    UpdateSharedArchive,
)
from lending.protocol.shared.entries import Change, ChangeKind
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import CompactionDue
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.service import SharedLog
from wire.errors import StoreError
from wire.time import SECOND, Instant, seconds
from zenmesh.codes import Code, Coded

Written = Callable[[ArchiveWritten, Instant, Outbox], None]

MAX_FAILURES = 3  # consecutive failed updates, after which the fault no longer counts as brief
FIRST_TIMEOUT = seconds(10)  # for one update

_WRITE = msgpack.Decoder(WriteArchive)


class _Update(NamedTuple):
    order: UpdateSharedArchive
    done: Written


class ArchiveReplica(Service):
    """Updates the archive one order at a time. A failed write is retried, because later ones depend on it."""

    def __init__(self, context: Context, log: SharedLog, archive: SharedTaskArchive) -> None:
        self._context = context
        self._log = log
        self.position = 0
        with suppress(StoreError):  # the log then fetches a copy
            self.position = archive.position(context.federation)
        # Called after each write of the log is applied, with the index of its last entry.
        self.on_applied: Callable[[int, ArchiveWritten, Instant, Outbox], None] = lambda *_: None
        self._writes: deque[_Update] = deque()
        self._pages: deque[_Update] = deque()
        self._current: _Update | None = None
        self._error = ""
        self._failures = 0
        self._timeout = FIRST_TIMEOUT
        self._has_erased = False  # the log may still contain removed tasks

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {SharedArchiveUpdated: self._on_updated}

    @property
    def obstacle(self) -> str:
        """Why the archive cannot catch up with the log, or ""."""
        is_stuck = self._error and (self._writes or self._current is not None)
        return f"cannot write the archive of shared tasks: {self._error}" if is_stuck else ""

    @property
    def keeps_failing(self) -> bool:
        return self._failures >= MAX_FAILURES

    def warnings(self, now: Instant) -> Iterator[str]:
        if self._error:
            yield Coded(Code.ARCHIVE_TROUBLE, f"cannot write the archive of shared tasks: {self._error}")

    def apply(self, change: Change, now: Instant, out: Outbox) -> None:
        """Take the next committed change."""

        def applied(written: ArchiveWritten, then: Instant, late: Outbox) -> None:
            self.on_applied(change.last, written, then, late)

        def trim(written: ArchiveWritten, then: Instant, late: Outbox) -> None:
            self._log.trim(change.first - 1, then, late, erase=self._has_erased)
            if self._has_erased:
                self._has_erased = False
                late.notify(CompactionDue())

        if change.kind == ChangeKind.ARCHIVE and change.last > self.position:
            self._enqueue(change.last, _WRITE.decode(change.data), applied, now, out)
        elif change.kind == ChangeKind.ARCHIVE:  # a borrower waits for this only if its log was damaged, and retries
            applied(ArchiveWritten(error="it is ahead of the shared log, which has lost entries"), now, out)
        elif change.kind == ChangeKind.SNAPSHOT:
            self.advance(change.first - 1, trim, now, out)

    def advance(self, position: int, done: Written, now: Instant, out: Outbox) -> None:
        """Call `done` once the archive is durable up to `position`. Call `apply` for all earlier changes first."""
        self._enqueue(position, None, done, now, out)

    def store_page(self, position: int, page: CopiedPage, done: Written, now: Instant, out: Outbox) -> None:
        """Store a page of another voter's archive. `done` is also called on failure."""
        order = UpdateSharedArchive(federation=self._context.federation, position=position, page=page)
        self._pages.append(_Update(order, done))
        self._start_next(now, out)

    def _enqueue(self, position: int, write: WriteArchive | None, done: Written, now: Instant, out: Outbox) -> None:
        order = UpdateSharedArchive(federation=self._context.federation, position=position, write=write)
        self._writes.append(_Update(order, done))
        self._start_next(now, out)

    def _start_next(self, now: Instant, out: Outbox) -> None:
        if self._current is not None:
            return
        while self._writes and self._writes[0].order.write and self._writes[0].order.position <= self.position:
            self._writes.popleft()  # a copy from another voter includes it
        if self._pages:
            self._current = self._pages.popleft()
        elif self._writes and self.position >= self._log.base and self._context.timers.when("shared archive") is None:
            self._current = self._writes.popleft()
        else:
            return
        out.add(Instruct(order=self._current.order))
        self._context.timers.set("shared archive timeout", now + self._timeout, self._on_timeout)

    def _on_timeout(self, now: Instant, out: Outbox) -> None:
        """Count the update as failing until it returns.

        The timeout doubles, because a large update on slow disks would otherwise depose one leader after another.
        """
        self._error = f"the disk has not responded for {self._timeout // SECOND} s"
        self._failures, self._timeout = MAX_FAILURES, 2 * self._timeout

    def _on_updated(self, updated: SharedArchiveUpdated, now: Instant, out: Outbox) -> None:
        update, self._current, self._error = self._current, None, updated.written.error
        assert update is not None, "an update must be in progress when its result arrives"
        order = update.order
        self._context.timers.cancel("shared archive timeout")
        self._failures = self._failures + 1 if self._error else 0
        if self._error and order.page is None:
            self._writes.appendleft(update)
            self._context.timers.set("shared archive", now + RETRY_AFTER, self._start_next)
        else:
            if not self._error and (order.page is None or order.page.is_last):
                self.position = max(self.position, order.position)
            self._has_erased |= order.write is not None and order.write.erase
            update.done(updated.written, now, out)
        self._start_next(now, out)
