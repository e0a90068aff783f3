"""Saves the outcomes of once-only actions that a borrower is slow to store, so that they survive a restart.

Most outcomes are stored at once, and never reach this node's disk. Resending one that is already stored is harmless.
"""

from __future__ import annotations

from collections.abc import Iterable

from lending.protocol.effects.agent_io import MAX_LARGE_STEP
from lending.protocol.lender.results import KEEP_MS, LOOK_FOR_OLD
from lending.protocol.lender.roster import Covers, borrower_of, task_in
from lending.protocol.lender.step_relay import Outcome, StepRelay
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.time import MILLISECOND, SECOND, Instant
from wire.types import MIB

SAVE_AFTER = SECOND
BYTES_PER_S = 4 * MIB  # limits the writes, because each replaces the whole file


class SavedOutcomes(Service):
    """Keeps a file of the outcomes that `StepRelay` is still sending, for up to 30 days."""

    name = "outcomes"
    only_kind = RecordKind.OUTCOME
    is_journaled = False

    def __init__(self, context: Context, steps: StepRelay) -> None:
        self._context = context
        self._steps = steps
        self._saved: list[Outcome] = []
        self._next_write: Instant = 0
        steps.on_outcomes_changed = self._save_soon

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.OUTCOME:
            self._saved.append(cbor.decode_as(body, Outcome, 2 * MAX_LARGE_STEP))
        return kind is RecordKind.OUTCOME

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.OUTCOME, cbor.encode_struct(outcome)) for outcome in self._saved]

    def begin(self, now: Instant, out: Outbox) -> None:
        for outcome in self._saved:
            self._steps.resume(outcome, now, out)

    def stop(self, now: Instant, out: Outbox) -> None:
        self._save(self._steps.outcomes(), now, out)

    def delete(self, covers: Covers, now: Instant) -> None:
        """Forget the outcomes that match `covers`. The deletion becomes durable with the next journal compaction."""

        def matches(outcome: Outcome) -> bool:
            return covers(borrower_of(outcome.run), task_in(outcome.run), "")

        self._steps.drop_outcomes(matches, now)
        self._saved = [one for one in self._saved if not matches(one)]

    def _save_soon(self, now: Instant) -> None:
        if self._context.timers.when(self.name) is None:
            self._context.timers.set(self.name, max(now + SAVE_AFTER, self._next_write), self._save_slow)

    def _save_slow(self, now: Instant, out: Outbox) -> None:
        wall_ms = self._context.wall_ms(now)
        self._steps.drop_outcomes(lambda one: one.at_ms < wall_ms - KEEP_MS, now)
        outcomes = self._steps.outcomes()
        slow = [one for one in outcomes if abs(wall_ms - one.at_ms) >= SAVE_AFTER // MILLISECOND]
        self._save(slow, now, out)
        if len(slow) < len(outcomes):
            self._save_soon(now)
        self._context.timers.set("old outcomes", now + LOOK_FOR_OLD if slow else None, self._save_slow)

    def _save(self, outcomes: list[Outcome], now: Instant, out: Outbox) -> None:
        if {(one.run, one.key) for one in outcomes} != {(one.run, one.key) for one in self._saved}:
            self._saved = outcomes
            self._next_write = now + SECOND * sum(len(one.value) for one in outcomes) // BYTES_PER_S
            self.save_snapshot(out)
