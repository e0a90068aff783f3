"""One term of the fleet's leader: logs the borrower's changes, and releases its outputs once they are committed.

    borrower ──Batch──► log.append ──► log.barrier ──a majority has it──► replies, and messages to lenders

Every output waits for a barrier, even if nothing was written. A leader that is cut off therefore sends nothing: it
cannot grant an action, acknowledge a result, or answer from outdated state. One batch is in flight at a time, and the
next accumulates in the meantime. A large batch is appended in steps, each of which waits for a barrier, so that no
voter is too busy for heartbeats.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain

from msgspec import msgpack
from msgspec.structs import replace

from lending.protocol.config import config_of
from lending.protocol.costs.usage import DAY_MS
from lending.protocol.effects.archive_io import ArchiveWritten, WriteArchive
from lending.protocol.shared.borrower import Batch, FleetBorrower
from lending.protocol.shared.entries import (
    STEP_BYTES,
    Change,
    ChangeKind,
    Record,
    encode_records,
    split_change,
    split_snapshot,
)
from lending.protocol.shared.messages import FleetEnvelope, FleetHosting
from mesh.protocol.commands import Outcome
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.timers import Call
from mesh.protocol.effects import RecordKind, Reply
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.shared_log.service import SharedLog
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import MIB, MessageType

KEEP_DAYS = 30  # after a shared task has ended; not configurable, so that no voter can forget a key early
MIN_SESSION_DAYS = 90  # after a session's last task has ended, unless the leader's `archive_days` is higher
SNAPSHOT_BYTES = 1 * MIB  # of changes since the last snapshot, or that snapshot's size if it is larger
SNAPSHOT_EVERY = seconds(600)  # lets the voters delete outdated saved progress
FIRST_PAUSE = seconds(0.25)  # before FLEET_HOST is repeated to a lender that has not answered; it doubles each time
ANNOUNCE_EVERY = seconds(10)  # each lender answers with its offers, in case a message was lost
_SLOW_SNAPSHOT = 16 * MIB  # calls wait for a snapshot, so each multiple of this size adds `SNAPSHOT_EVERY`
_NO_SIZE_LIMIT = 1 << 62

Answer = Callable[[int, Outcome, Instant, Outbox], None]


class Term:
    """Connects one `FleetBorrower` to the log and to the lenders."""

    def __init__(
        self,
        context: Context,
        direct: Direct,
        log: SharedLog,
        borrower: FleetBorrower,
        hosting: FleetHosting,
        answer: Answer,
        must_halt: Callable[[], bool],
    ) -> None:
        self._context = context
        self._direct = direct
        self._log = log
        self.borrower = borrower
        self._hosting = hosting
        self._answer = answer
        self._must_halt = must_halt
        self.is_halted = False  # the borrower has read damage, so nothing that it does from then on may take effect
        self._is_over = False
        self._in_flight = False
        self._write_index = 0  # of the borrower's unanswered `WriteArchive`
        self._logged = 0  # bytes since the last snapshot
        self._snapshot_bytes = 0
        self._on_release: list[Call] = []

    @property
    def number(self) -> int:
        return self._hosting.term

    def begin(self, journal: Sequence[Change], committed: Call, now: Instant, out: Outbox) -> None:
        """Start the borrower. Call `committed` when a majority has the term's first change.

        That change is a snapshot, unless the term can continue a `journal` that is too large to rewrite quickly.
        """
        size = sum(change.size for change in journal)
        continues = size > self._context.config.shared_log_tail_bytes and journal[0].kind == ChangeKind.SNAPSHOT
        first = partial(self._continue, journal[0].size, size) if continues else self.borrower.request_snapshot
        for call in self.borrower.begin, first, partial(self._announce, FIRST_PAUSE):
            self.borrower.step(call, now, out)
        self._on_release.append(committed)
        self._advance(now, out)
        self.borrower.check_saved_progress(now, out)

    def _continue(self, snapshot_bytes: int, journal_bytes: int, now: Instant, out: Outbox) -> None:
        self._snapshot_bytes, self._logged = snapshot_bytes, journal_bytes - snapshot_bytes
        for kind, body in self.borrower.former_leaders.records():
            out.persist(kind, body)
        self._after_snapshot(now)

    def end(self, now: Instant, out: Outbox) -> None:
        """Drop all pending outputs. The lenders keep the fleet's runs, as they do for any unreachable borrower."""
        self._is_over = True
        self._context.timers.cancel("fleet borrower")
        self.borrower.files.withdraw_all()
        for peer in self._lenders():
            self._direct.send(peer, MessageType.FLEET_HOST, replace(self._hosting, serving=False), now, out)

    def run(self, call: Call, now: Instant, out: Outbox) -> None:
        """Run `call` as a step of the borrower, unless the term has ended."""
        if not self._is_over:
            self.borrower.step(call, now, out)
            self._advance(now, out)

    # the log

    def _tick(self, now: Instant, out: Outbox) -> None:
        self.borrower.tick(now, out)
        self._advance(now, out)

    def _advance(self, now: Instant, out: Outbox) -> None:
        batch = self.borrower.take_batch(now, out) if self.borrower.has_output and not self._in_flight else None
        self.is_halted = self.is_halted or self._must_halt()
        if batch is not None and not self.is_halted:
            self._in_flight = True
            self._append(batch, self._entries_for(batch, now), now, out)
        self._context.timers.set("fleet borrower", self.borrower.context.timers.next_deadline(), self._tick)

    def _entries_for(self, batch: Batch, now: Instant) -> Iterator[bytes]:
        """Capture the batch's changes, and return an iterator that encodes their entries."""
        changes: list[Iterator[bytes]] = []
        if batch.wants_snapshot or self._logged >= max(SNAPSHOT_BYTES, self._snapshot_bytes):
            changes.append(self._snapshot(now))
        elif batch.records:
            changes.append(self._change(ChangeKind.RECORDS, encode_records(batch.records)))
        borrower = self.borrower
        lists = {ChangeKind.DIRECTORIES: borrower.files.unlogged, ChangeKind.TASK_FILES: borrower.task_files.unlogged}
        for kind, roots in lists.items():
            if roots:
                changes.append(self._change(kind, b"".join(dict.fromkeys(roots))))
                roots.clear()
        if batch.write is not None:
            write = msgpack.encode(self._with_retention(batch.write, now))
            changes.append(self._note_write_index(self._change(ChangeKind.ARCHIVE, write)))
        return chain.from_iterable(changes)

    def _snapshot(self, now: Instant) -> Iterator[bytes]:
        namespace: Record = int(RecordKind.FLEET_NAMESPACE), self._hosting.namespace
        records = [namespace, *self.borrower.snapshot()]
        self._logged, self._snapshot_bytes = 0, sum(len(body) for _, body in records)
        self._after_snapshot(now)
        return split_snapshot(records)

    def _after_snapshot(self, now: Instant) -> None:
        self.borrower.files.unlogged += self.borrower.saved_roots()
        self.borrower.task_files.unlogged += self.borrower.task_files.roots(now)
        due = now + SNAPSHOT_EVERY * (1 + self._snapshot_bytes // _SLOW_SNAPSHOT)
        self.borrower.context.timers.set("snapshot", due, self.borrower.request_snapshot)

    def _change(self, kind: ChangeKind, data: bytes) -> Iterator[bytes]:
        self._logged += len(data)
        return split_change(kind, data)

    def _note_write_index(self, entries: Iterator[bytes]) -> Iterator[bytes]:
        for entry in entries:
            self._write_index = self._log.last + 1
            yield entry

    def _append(self, batch: Batch, entries: Iterator[bytes], now: Instant, out: Outbox) -> None:
        appended = 0
        for entry in entries:
            self._log.append(entry, now, out)
            if (appended := appended + len(entry)) >= STEP_BYTES:
                self._log.barrier(partial(self._append, batch, entries), now, out)
                return
        self._log.barrier(partial(self._release, batch), now, out)

    def _with_retention(self, write: WriteArchive, now: Instant) -> WriteArchive:
        """Replace the leader's own limits. A sole voter's clock that jumps ahead must not empty the archive."""
        wall_ms, expires = self.borrower.context.wall_ms(now), self._context.clock_agrees()
        session_days = max(MIN_SESSION_DAYS, config_of(self._context).archive_days)
        return replace(
            write,
            oldest_ms=wall_ms - KEEP_DAYS * DAY_MS if expires else 0,
            oldest_session_ms=wall_ms - session_days * DAY_MS if expires else 0,
            max_bytes=_NO_SIZE_LIMIT,
        )

    def on_applied(self, index: int, written: ArchiveWritten, now: Instant, out: Outbox) -> None:
        if index == self._write_index:
            self.run(partial(self.borrower.notify, written), now, out)

    def _release(self, batch: Batch, now: Instant, out: Outbox) -> None:
        if self._is_over:
            return
        while self._on_release:
            self._on_release.pop()(now, out)
        for record in batch.measurements:
            record()
        for peer, kind, body in batch.messages:
            self._direct.send(peer, kind, body, now, out)
        for effect in batch.effects:
            if isinstance(effect, Reply):
                self._answer(effect.request_id, effect.outcome, now, out)
            else:
                out.add(effect)
        for request_id, operation in batch.mesh_calls:
            done = partial(self._on_mesh_outcome, request_id)
            if not self.borrower.mesh.execute(operation, batch.taken, done, now, out):
                self.run(partial(self.borrower.postpone_mesh_call, request_id), now, out)
        self._in_flight = False
        self._advance(now, out)

    def _on_mesh_outcome(self, request_id: int, outcome: Outcome, now: Instant, out: Outbox) -> None:
        self.run(partial(self.borrower.finish_mesh_call, request_id, outcome), now, out)

    # the lenders

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self.borrower.direct.lenders.discard(link.peer)
        self.run(partial(self._announce, FIRST_PAUSE), now, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        self.run(self.borrower.chain_grew, now, out)
        if self.borrower.former_leaders.endorsements() != self._hosting.endorsed:
            self.run(partial(self._announce, FIRST_PAUSE), now, out)

    def receive(self, peer: PeerId, envelope: FleetEnvelope, now: Instant, out: Outbox) -> None:
        if envelope.term != self.number:
            return
        if peer not in self.borrower.direct.lenders:
            self.run(partial(self.borrower.connect, peer), now, out)
        self.run(partial(self.borrower.receive, peer, envelope), now, out)

    def _lenders(self) -> list[PeerId]:
        peers = self._context.me.peer, *(link.peer for link in self._context.links.members())
        return [peer for peer in peers if self._direct.reaches(peer)]

    def _announce(self, pause: Instant, now: Instant, out: Outbox) -> None:
        direct, endorsed = self.borrower.direct, self.borrower.former_leaders.endorsements()
        to_all = pause == ANNOUNCE_EVERY or endorsed != self._hosting.endorsed
        self._hosting = replace(self._hosting, endorsed=endorsed)
        peers = [peer for peer in self._lenders() if to_all or peer not in direct.lenders]
        direct.unsent += [(peer, MessageType.FLEET_HOST, self._hosting) for peer in peers]
        again = partial(self._announce, min(2 * pause, ANNOUNCE_EVERY))
        self.borrower.context.timers.set("announce", now + pause, again)
