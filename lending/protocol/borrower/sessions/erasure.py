"""Erases the states of removed sessions from the archive's free space and from the journal.

A removal empties the session's slots, and marks them. Every node that stores a marked record erases its own files,
so this also covers backups, owners of hosted agents, and a restart or a new leader after an interrupted erasure.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from lending.protocol.borrower.records.store import RETRY_AFTER, TaskStore
from lending.protocol.borrower.records.task import Effect
from lending.protocol.borrower.sessions.records import is_removal
from lending.protocol.effects.archive_io import ArchiveWritten
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import CompactionDue
from mesh.protocol.outbox import Outbox
from wire.time import Instant, seconds

BETWEEN = seconds(10)  # an erasure rewrites the archive, so a caller's removals must not cause one after another


class SessionErasure:
    """Its service must call `end_step`."""

    def __init__(self, context: Context, store: TaskStore) -> None:
        self._context = context
        self._store = store
        self._is_due = False
        self._not_before: Instant = 0
        store.on_effect = self._on_effect

    def _on_effect(self, effect: Effect) -> None:
        self._is_due |= is_removal(effect)

    def end_step(self, now: Instant) -> None:
        if self._is_due:
            self._is_due = False
            self._context.timers.set("erase sessions", max(now + 1, self._not_before), self.erase)

    def erase(
        self, now: Instant, out: Outbox, then: Callable[[str, Instant, Outbox], None] = lambda *_: None
    ) -> None:
        """Erase the removed states now. Call `then` afterwards, with an error if the erasure has to be repeated."""

        def erased(written: ArchiveWritten, later: Instant, late: Outbox) -> None:
            if written.error:
                self._context.timers.set("erase sessions", later + RETRY_AFTER, self.erase)
            else:
                late.notify(CompactionDue())  # it runs at the end of this step
            self._context.timers.set(("sessions erased", erased), later + 1, partial(then, written.error))

        self._is_due, self._not_before = False, now + BETWEEN
        self._context.timers.cancel("erase sessions")
        self._store.remove((), erased, now, out, erase=True)
