"""Stores the results of other swarms' tasks until their borrowers acknowledge them.

A result is resent on each new connection until it is acknowledged. It is written to disk unless the acknowledgement
arrives almost immediately. A result that is never fetched is deleted after 30 days, along with its files.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from msgspec import Struct

from lending.protocol.lender.roster import Covers, run_name, task_in
from lending.protocol.lender.step_relay import StepRelay
from lending.protocol.messages.task_messages import RESULT_S, TaskAck, TaskMoved, TaskOutput, TaskResult
from lending.protocol.transfers.files import Files
from mesh.protocol.core.context import Context
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Natural
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.ids import PeerId
from wire.time import Instant, seconds

WRITE_AFTER = seconds(0.1)  # write a result to disk if it is not acknowledged within this time
GATHER = seconds(0.01)
LOOK_FOR_OLD = seconds(3600)
KEEP_MS = RESULT_S * 1000
MAX_RESULTS = 1000  # per borrower


class KeptResult(Struct, frozen=True, array_like=True):
    """A result that its borrower has not acknowledged yet; the body of a RUN_RESULT record."""

    peer: PeerId
    at_ms: Natural
    result: TaskResult
    moved: TaskMoved | None = None  # the run came from another lender
    type: str = ""  # of its pool
    size: Natural = 0  # bytes, with its directories
    lines: TaskOutput | None = None  # the live output that the borrower had not acknowledged

    @property
    def roots(self) -> list[bytes]:
        result = self.result
        saved = [] if result.checkpoint is None else result.checkpoint.roots
        return [root for root in (result.files, result.output_files, *saved) if root is not None]


class Results:
    """Stores unacknowledged results by run name. Run names are unique across borrowers."""

    def __init__(self, context: Context, steps: StepRelay, files: Files) -> None:
        self._context = context
        self._steps = steps
        self._files = files
        self._kept: dict[str, KeptResult] = {}
        self._sizes: Counter[tuple[PeerId, str]] = Counter()  # by borrower and pool
        self._unsent: list[str] = []
        self._unwritten: dict[str, Instant] = {}  # when each result must be on disk, earliest first
        files.keep_found("results", self._needed)

    def restore(self, body: bytes) -> None:
        """Load one result from disk."""
        kept = cbor.decode_as(body, KeptResult)
        self._put(run_name(kept.peer, kept.result.run), kept)

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.RUN_RESULT, cbor.encode_struct(kept)) for kept in self._kept.values()]

    def begin(self, now: Instant, out: Outbox) -> None:
        """At startup, let the borrowers fetch the directories of the results that were restored from disk."""
        for kept in self._kept.values():
            for root in kept.roots:
                self._files.offer(root, kept.peer)
        self._expire(now, out)

    def __len__(self) -> int:
        return len(self._kept)

    def has(self, name: str) -> bool:
        return name in self._kept

    def of(self, peer: PeerId) -> dict[str, KeptResult]:
        """Return one borrower's results, oldest first."""
        return {name: kept for name, kept in self._kept.items() if kept.peer == peer}

    def size(self, peer: PeerId, type_: str) -> int:
        """Return the total size in bytes of a borrower's results from one pool."""
        return self._sizes[peer, type_]

    def delete(self, covers: Covers) -> list[bytes]:
        """Forget the results that match the predicate `covers`, and return their directories.

        The deletion becomes durable with the next journal compaction.
        """
        found = {name: kept for name, kept in self._kept.items() if covers(kept.peer, task_in(kept.result.run), "")}
        for name in found:
            self._forget(name)
        return [root for kept in found.values() for root in kept.roots]

    def keep(
        self,
        peer: PeerId,
        result: TaskResult,
        now: Instant,
        out: Outbox,
        moved: TaskMoved | None = None,
        type_: str = "",
        files_size: int = 0,
        lines: TaskOutput | None = None,
    ) -> None:
        """Store a result. The next `flush` sends it."""
        name = run_name(peer, result.run)
        size = len(result.value or b"") + len(result.output or b"") + len(result.log)
        size += files_size if result.files or result.output_files or result.checkpoint else 0
        size += len(result.written.data) if result.written else 0
        if lines is not None:
            size += sum(len(line.text) for line in lines.lines)
        self._put(name, kept := KeptResult(peer, self._context.wall_ms(now), result, moved, type_, size, lines))
        if len(self._kept) > MAX_RESULTS:
            for oldest in list(self.of(peer))[:-MAX_RESULTS]:
                self._forget(oldest)
        for root in kept.roots:
            self._files.offer(root, peer)
        if result.conversation_s or result.checkpoint or result.proposal:  # it must not run again after a crash
            out.persist(RecordKind.RUN_RESULT, cbor.encode_struct(kept))
        else:
            self._unwritten.setdefault(name, now + WRITE_AFTER)
            self._set_write_timer()
        self._unsent.append(name)

    def write_all(self, now: Instant, out: Outbox) -> None:
        """Write all results that are not on disk yet, so that a slow borrower's results share one fsync."""
        names, self._unwritten = self._unwritten, {}
        for name in names:
            out.persist(RecordKind.RUN_RESULT, cbor.encode_struct(self._kept[name]))

    def _set_write_timer(self) -> None:
        self._context.timers.set("write results", next(iter(self._unwritten.values()), None), self.write_all)

    def flush_soon(self, now: Instant) -> None:
        """Schedule a flush after a short delay, so that results that follow soon can be sent in the same frame."""
        if self._context.timers.when("results") is None:
            self._context.timers.set("results", now + GATHER, self.flush)

    def flush(self, now: Instant, out: Outbox) -> None:
        """Send the results that have been stored since the last flush to their borrowers."""
        self._context.timers.cancel("results")
        names, self._unsent = self._unsent, []
        for name in names:
            self.repeat(name, now, out)

    def repeat(self, name: str, now: Instant, out: Outbox) -> bool:
        """Resend the result of the run `name`. Return False if no result is stored for it."""
        kept = self._kept.get(name)
        if kept is not None:
            self._steps.send_ending(name, kept.result, now, out)
        return kept is not None

    def on_ack(self, peer: PeerId, ack: TaskAck, now: Instant, out: Outbox) -> None:
        if (name := run_name(peer, ack.run)) in self._kept:
            self._forget(name)

    def _expire(self, now: Instant, out: Outbox) -> None:
        oldest_ms = self._context.wall_ms(now) - KEEP_MS
        for name in [name for name, kept in self._kept.items() if kept.at_ms < oldest_ms]:
            self._forget(name)
        self._context.timers.set("old results", now + LOOK_FOR_OLD, self._expire)

    def _put(self, name: str, kept: KeptResult) -> None:
        if (old := self._kept.get(name)) is not None:
            self._sizes[old.peer, old.type] -= old.size
        self._kept[name] = kept
        self._sizes[kept.peer, kept.type] += kept.size

    def _forget(self, name: str) -> None:
        kept = self._kept.pop(name)
        self._sizes[kept.peer, kept.type] -= kept.size
        if self._unwritten.pop(name, None) is not None:
            self._set_write_timer()
        for root in kept.roots:
            self._files.withdraw(root, kept.peer)

    def _needed(self, now: Instant) -> list[bytes]:
        return [root for kept in self._kept.values() for root in kept.roots]
