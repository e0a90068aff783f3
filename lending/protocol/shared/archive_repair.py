"""Finds damage in this voter's archive of finished shared tasks, and replaces the archive with another voter's.

Any read, write or export can find damage. A periodic check finds the rest, while the other copies are still intact.
The voter then asks the other voters for a copy in turn. It keeps storing the log, so it still counts for a majority.

While a repair is expected, the voter does not ask to lead, and a leader whose borrower reads the damage resigns. If
no voter provides a copy, the voter may lead after all, and only the requests that need the damaged part fail.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from msgspec import Struct

from lending.protocol.shared.archive_copy import ArchiveCopies
from lending.protocol.shared.archive_io import CheckSharedArchive, SharedArchiveChecked, SharedTaskArchive
from lending.protocol.shared.replica import ArchiveReplica
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.service import SharedLog
from mesh.protocol.trace import TraceKind
from wire.time import Instant, seconds
from zenmesh.codes import Code, Coded

CHECK_EVERY = seconds(3600)
TRY_AGAIN = seconds(0.5)
PATIENCE = seconds(15)  # without a page from any voter, after which the repair is no longer expected
WARN_FOR = seconds(24 * 3600)  # after a repair


class ArchiveRepair(Service):
    """Checks the archive periodically, and repairs it once it is known to be damaged."""

    def __init__(
        self,
        context: Context,
        log: SharedLog,
        archive: SharedTaskArchive,
        replica: ArchiveReplica,
        copies: ArchiveCopies,
    ) -> None:
        self._context = context
        self._log = log
        self._archive = archive
        self._replica = replica
        self._copies = copies
        self._found_at: Instant | None = None  # None while no damage is known
        self._repaired_at: Instant | None = None
        self._is_overdue = False
        self._attempts = 0
        self._is_checking = False
        self._checked_at: Instant | None = None

    @property
    def is_expected(self) -> bool:
        """Whether the archive is damaged, and another voter is likely to have an intact one."""
        return bool(self._archive.damage) and not self._is_overdue and bool(self._log.other_voters())

    def watch_reads(self) -> Callable[[], bool]:
        """Return a function that tells whether a read has failed since now, and another voter should take over."""
        before = self._archive.failed_reads

        def has_failed() -> bool:
            nonlocal before
            is_new, before = self._archive.failed_reads != before, self._archive.failed_reads
            return is_new and not self._is_overdue and bool(self._log.other_voters())

        return has_failed

    def check_since(self, since: Instant, out: Outbox) -> bool:
        """Return whether a check has finished after `since`, or there is nothing to check. If not, start one."""
        if not self._replica.position or (self._checked_at is not None and self._checked_at >= since):
            return True
        self._start_check(out)
        return False

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {SharedArchiveChecked: self._on_checked}

    def begin(self, now: Instant, out: Outbox) -> None:
        self._check(now, out)

    def end_step(self, now: Instant, out: Outbox) -> None:
        """Follow the archive's `damage`. A hook is needed because a read by any service can set it."""
        if self._archive.damage and self._found_at is None:
            self._found_at, self._attempts = now, 0
            out.trace(TraceKind.SHARED_LOG, step="archive_damaged", reason=self._archive.damage)
            self._context.timers.set("repair shared archive", now, self._repair)
        elif self._found_at is not None and not self._archive.damage:
            self._found_at, self._repaired_at, self._is_overdue = None, now, False
            out.trace(TraceKind.SHARED_LOG, step="archive_repaired")

    def warnings(self, now: Instant) -> Iterator[str]:
        damaged = f"shared.db is damaged ({self._archive.damage})"
        if self.is_expected:
            yield Coded(Code.ARCHIVE_TROUBLE, f"{damaged}, and is being replaced with another voter's copy")
        elif self._archive.damage:
            why = "no other voter has provided an intact copy: requests that need the damaged part fail"
            yield Coded(Code.ARCHIVE_TROUBLE, f"{damaged}, and {why}")
        elif self._repaired_at is not None and now < self._repaired_at + WARN_FOR:
            yield Coded(
                Code.ARCHIVE_TROUBLE, "shared.db was damaged, and has been repaired: check this machine's disk"
            )

    def _check(self, now: Instant, out: Outbox) -> None:
        self._context.timers.set("verify shared archive", now + CHECK_EVERY, self._check)
        self._start_check(out)

    def _start_check(self, out: Outbox) -> None:
        if self._replica.position and not self._is_checking:
            self._is_checking = True
            out.add(Instruct(order=CheckSharedArchive()))

    def _on_checked(self, checked: SharedArchiveChecked, now: Instant, out: Outbox) -> None:
        self._is_checking, self._checked_at = False, now

    def _repair(self, now: Instant, out: Outbox) -> None:
        if self._found_at is None:
            return
        self._context.timers.set("repair shared archive", now + TRY_AGAIN, self._repair)
        self._is_overdue |= now >= max(self._found_at, self._copies.stored_at or 0) + PATIENCE
        peers = list(filter(self._context.links.is_established, self._log.other_voters()))
        if peers and not self._copies.is_fetching:
            peer, self._attempts = peers[self._attempts % len(peers)], self._attempts + 1
            self._log.prove_secret(peer, out)
            self._copies.fetch(peer, max(1, self._log.base), lambda *_: None, now, out)
