"""Applies the shared log to this voter's archive of finished tasks, and trims the log.

The log holds only the journal of the open tasks, from its latest snapshot on. Finished tasks, with their keys, steps
and once-only effects, move to the archive. Every voter applies the same writes in the same order, so a new leader
already has them, and reads only the log.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from msgspec import Struct, msgpack

from lending.protocol.borrower.records.store import RETRY_AFTER
from lending.protocol.effects.archive_io import ArchiveWritten, Totals, WriteArchive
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
from mesh.protocol.core.timers import Call
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.service import SharedLog
from wire.errors import StoreError
from wire.time import SECOND, Instant, seconds
from zenmesh.codes import Code, Coded

Written = Callable[[ArchiveWritten, Instant, Outbox], None]

MAX_FAILURES = 3  # consecutive failed updates, after which the fault no longer counts as brief
FIRST_TIMEOUT = seconds(10)  # for one update
ERASE_AGAIN = seconds(10)  # while a reader keeps removed tasks in the file
WARN_OF_ERASURE_AFTER = seconds(60)
_REPLACED = ArchiveWritten(error="a copy from another voter has replaced the archive: try again")

_WRITE = msgpack.Decoder(WriteArchive)


class _Update(NamedTuple):
    order: UpdateSharedArchive
    done: Written


class ArchiveReplica(Service):
    """Updates the archive one order at a time. A failed write is retried, because later ones depend on it."""

    def __init__(self, context: Context, log: SharedLog, archive: SharedTaskArchive) -> None:
        self._context = context
        self._log = log
        self._archive = archive
        self.position = 0
        with suppress(StoreError):  # the log then fetches a copy
            self.position = archive.position(context.federation)
        # Called after each write of the log is applied, with the index of its last entry.
        self.on_applied: Callable[[int, ArchiveWritten, Instant, Outbox], None] = lambda *_: None
        self.on_erasure: Call = lambda now, out: None  # called when an erasing write is committed
        self._writes: deque[_Update] = deque()
        self._pages: deque[_Update] = deque()
        self._current: _Update | None = None
        self.totals = Totals()  # after the last write since this node started
        self._error = ""
        self._failures = 0
        self._timeout = FIRST_TIMEOUT
        self._has_erased = False  # the log may still contain removed tasks
        self._erasure_due_since: Instant | None = None
        self._is_paused = False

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
        if self._error and not self._archive.damage:  # `ArchiveRepair` reports damage
            yield Coded(Code.ARCHIVE_TROUBLE, f"cannot write the archive of shared tasks: {self._error}")
        if self._erasure_due_since is not None and now >= self._erasure_due_since + WARN_OF_ERASURE_AFTER:
            why = "removed shared tasks will be erased from shared.db when nothing else is reading the file"
            yield Coded(Code.ARCHIVE_TROUBLE, why)

    def is_beyond(self, position: int) -> bool:
        """Whether a copy at `position` lacks writes that the archive has, or will have after the current update."""
        current = self._current
        return position < max(self.position, current.order.position if current and not current.order.page else 0)

    def rewind(self) -> bool:
        """Forget the archive of a sealed log, so that an older copy can replace it. Return False if it is too early.

        The new federation applies the log again from that copy's position.
        """
        if self._current is not None:
            return False
        self.position = 0
        self._writes.clear()
        self._context.timers.cancel("erase shared tasks")
        return True

    def pause(self) -> None:
        """Hold back the log's writes, so that the archive does not get ahead of the copy that will replace it."""
        self._is_paused = True

    def resume(self, now: Instant, out: Outbox) -> None:
        self._is_paused = False
        self._start_next(now, out)

    def apply(self, change: Change, now: Instant, out: Outbox) -> None:
        """Take the next committed change."""

        def applied(written: ArchiveWritten, then: Instant, late: Outbox) -> None:
            self.on_applied(change.last, written, then, late)

        def trim(written: ArchiveWritten, then: Instant, late: Outbox) -> None:
            self._log.trim(change.first - 1, then, late, erase=self._has_erased)
            if self._has_erased:
                self._has_erased = False
                late.notify(CompactionDue())

        def note_erasure(written: ArchiveWritten, then: Instant, late: Outbox) -> None:
            self._has_erased = True

        write = _WRITE.decode(change.data) if change.kind == ChangeKind.ARCHIVE else None
        if write is not None and write.erase:  # also if the archive had applied it before a restart
            self.on_erasure(now, out)
            if change.last <= self.position:
                self.advance(change.last, note_erasure, now, out)
        if write is not None and change.last > self.position:
            self._enqueue(change.last, write, applied, now, out)
        elif write is not None:  # a borrower waits for this only if its log was damaged, and retries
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

    def discard_copy(self, now: Instant, out: Outbox) -> None:
        """Delete the pages of an incomplete copy."""
        self.store_page(sys.maxsize, CopiedPage(number=0, data=b"", is_last=False), lambda *_: None, now, out)

    def _enqueue(self, position: int, write: WriteArchive | None, done: Written, now: Instant, out: Outbox) -> None:
        order = UpdateSharedArchive(federation=self._context.federation, position=position, write=write)
        self._writes.append(_Update(order, done))
        self._start_next(now, out)

    def _start_next(self, now: Instant, out: Outbox) -> None:
        while self._current is None and (obsolete := self._pop_obsolete()) is not None:
            self._has_erased |= obsolete.order.write is not None and obsolete.order.write.erase
            obsolete.done(_REPLACED, now, out)
        if self._current is not None:
            return
        is_held = self._is_paused or self._context.timers.when("shared archive") is not None
        if self._pages:
            self._current = self._pages.popleft()
        elif self._writes and self.position >= self._log.base and not is_held:
            self._current = self._writes.popleft()
        else:
            return
        out.add(Instruct(order=self._current.order))
        self._context.timers.set("shared archive timeout", now + self._timeout, self._on_timeout)

    def _pop_obsolete(self) -> _Update | None:
        """Take a write that a copy from another voter includes, or the page of a copy that would undo writes."""
        if self._writes and self._writes[0].order.write and self._writes[0].order.position <= self.position:
            return self._writes.popleft()
        if self._pages and self.is_beyond(self._pages[0].order.position):
            return self._pages.popleft()
        return None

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
            if order.write is not None:
                self.totals, self._has_erased = updated.written.totals, self._has_erased or order.write.erase
            if order.page is None:
                self._plan_erasure(updated.is_erasure_due, now)
            elif order.page.is_last and not self._error:
                self._context.timers.cancel("shared archive")  # the writes that failed on the old file can resume
                self._has_erased = True  # the copy may include removals that this voter has missed
            update.done(updated.written, now, out)
        self._start_next(now, out)

    def _plan_erasure(self, is_due: bool, now: Instant) -> None:
        self._erasure_due_since = (self._erasure_due_since or now) if is_due else None
        again = partial(self.advance, self.position, lambda *_: None)
        self._context.timers.set("erase shared tasks", now + ERASE_AGAIN if is_due else None, again)
