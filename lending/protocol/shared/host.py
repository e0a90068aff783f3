"""Hosts the fleet's borrower on this node while the log makes it the leader.

    log.lead ──► the archive catches up ──► restore the borrower from the log ──► serve ──► log.step_down: discard it

A takeover is a restart of the borrower on another machine, and uses the same code: the borrower asks its lenders
about each run, and they resend what it has not acknowledged.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from itertools import count

from msgspec import Struct

from lending.protocol.borrower.monitoring.metrics import TaskMetrics
from lending.protocol.borrower.records.store import shared_archive_warnings
from lending.protocol.effects.archive_io import Search
from lending.protocol.effects.notify_io import NotifyConfigured
from lending.protocol.lender.lending import Lending
from lending.protocol.shared.archive_copy import ArchiveCopies
from lending.protocol.shared.archive_io import SharedTaskArchive
from lending.protocol.shared.archive_repair import ArchiveRepair
from lending.protocol.shared.borrower import FleetBorrower
from lending.protocol.shared.clock import FleetClock
from lending.protocol.shared.directories import WAIT_FOR_VOTERS, FleetFiles, SharedDirectories
from lending.protocol.shared.entries import Change, ChangeReader, Record, journal_in, records_in, restored_entry
from lending.protocol.shared.file_repair import FileRepair
from lending.protocol.shared.lenders import FleetLending
from lending.protocol.shared.mesh_access import MeshAccess
from lending.protocol.shared.messages import FleetEnvelope, FleetHosting
from lending.protocol.shared.replica import ArchiveReplica
from lending.protocol.shared.term import Term
from lending.protocol.transfers.files import Files
from mesh.protocol.commands import Failure, FailureKind, Operation, Outcome
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.notices import Departed
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.core.timers import Call
from mesh.protocol.effects import RecordKind
from mesh.protocol.node.application import Core
from mesh.protocol.node.local_calls import OnOutcome
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.shared_log.interface import Fetched
from mesh.protocol.shared_log.service import SharedLog
from wire import cbor
from wire.errors import StoreError
from wire.ids import PeerId, sha256
from wire.time import Instant, seconds
from wire.types import MessageType
from zenmesh import results
from zenmesh.codes import Code, Coded

OPEN_AGAIN = seconds(5)  # after the archive could not be read
DEPOSED = Failure(kind=FailureKind.NO_QUORUM, message="this node no longer leads the shared tasks", retry_after_s=1.0)


class FleetHost(Service):
    """The log's state machine. It must precede `Tasks`, to see the RESTORED record."""

    name = "fleet-host"

    def __init__(
        self,
        context: Context,
        direct: Direct,
        log: SharedLog,
        archive: SharedTaskArchive,
        files: Files,
        lending: Lending,
        fleet_lending: FleetLending,
        core: Core,
    ) -> None:
        self._context = context
        self._direct = direct
        self._log = log
        self._archive = archive
        self._files = files
        self._lending = lending
        self._fleet_lending = fleet_lending
        self._core = core
        self.clock = FleetClock(context, log)
        self.replica = ArchiveReplica(context, log, archive)
        self.copies = ArchiveCopies(context, log, archive, self.replica)
        self.repair = ArchiveRepair(context, log, archive, self.replica, self.copies)
        self.directories = SharedDirectories(context, log, files)
        self.directories.on_copied = self._on_copied
        self.file_repair = FileRepair(context, log, files, self.directories)
        self.replica.on_erasure = self._erase_progress
        self.metrics = TaskMetrics()  # of all terms that this node has led
        self._reader = ChangeReader()
        self._read = 0  # the index of the last committed entry that was applied
        self._starting: int | None = None  # the term that waits for the archive
        self._read_error = ""  # why the archive cannot be read
        self._term: Term | None = None
        self._replies: dict[int, OnOutcome] = {}
        self._call_ids = count(1)
        self._notifies: NotifyConfigured | None = None
        self._is_restored = False  # this node's log is from an archive or a damaged disk, and may be outdated

    @property
    def is_serving(self) -> bool:
        return self._term is not None

    @property
    def borrower(self) -> FleetBorrower | None:
        return None if self._term is None else self._term.borrower

    # API calls

    def execute(
        self, caller: PeerId, identity: bytes, operation: Operation, reply: OnOutcome, now: Instant, out: Outbox
    ) -> int:
        """Execute an operation on the shared tasks, and return the call's ID. Requires `is_serving`.

        Calls with the same `identity` have one effect. `reply` is called later: when a majority has the state that
        the outcome depends on, or when the term ends.
        """
        assert self._term is not None, "only the serving leader executes operations on shared tasks"
        self._replies[call := next(self._call_ids)] = reply
        self._term.run(partial(self._term.borrower.execute, caller, identity, call, operation), now, out)
        return call

    def withdraw(self, call: int, now: Instant, out: Outbox) -> None:
        if self._replies.pop(call, None) is not None and self._term is not None:
            self._term.run(partial(self._term.borrower.withdraw, call), now, out)

    def _answer(self, call: int, outcome: Outcome, now: Instant, out: Outbox) -> None:
        if isinstance(outcome, Failure) and outcome.kind is FailureKind.STORAGE:
            self._check_archive(now, out)
        if (reply := self._replies.pop(call, None)) is not None:
            reply(outcome, now, out)

    def _on_copied(self, root: bytes, voter: PeerId, now: Instant, out: Outbox) -> None:
        if self._term is not None:
            self._term.run(partial(self._term.borrower.task_files.on_copied, root, voter), now, out)

    # the log's callbacks

    def committed(self, now: Instant, out: Outbox) -> None:
        log = self._log
        first, self._read = max(self._read, log.base) + 1, max(self._read, log.commit)
        for index in range(first, log.commit + 1):
            if (change := self._reader.add(index, log.entry(index))) is not None:
                self.replica.apply(change, now, out)
                self.directories.apply(change, now, out)
                self.file_repair.apply(change, now, out)
                if self._is_restored and self._is_from_another_leader(index):
                    self._forget_restore(out)

    def _erase_progress(self, now: Instant, out: Outbox) -> None:
        """Erase the saved progress of removed tasks. That takes one more snapshot than the removal itself causes."""
        if self.directories.erase_outdated() and (term := self._term) is not None:
            snapshot = partial(term.run, term.borrower.request_snapshot)
            self._context.timers.set("erase progress", now + 2 * WAIT_FOR_VOTERS, snapshot)

    def _is_from_another_leader(self, index: int) -> bool:
        """Whether another node appended this entry in the current term.

        A restored leader's first change is a snapshot, in which it has already marked the open tasks.
        """
        leader, term = self._log.leader(), self._log.storage.term_at(index)
        return leader is not None and leader.peer != self._context.me.peer and leader.term == term

    def obstacle(self) -> str:
        if self._term is not None and self._term.is_halted:
            return "the archive of shared tasks is damaged"
        if self._term is None and self.repair.is_expected:
            return "this voter is repairing its archive of shared tasks"
        is_tolerated = self.is_serving and not self.replica.keeps_failing
        return self._read_error or ("" if is_tolerated else self.replica.obstacle) or self.clock.obstacle

    def _check_archive(self, now: Instant, out: Outbox) -> None:
        """Try the reads that every term and submission need, until they work. One damaged task does not matter."""
        try:
            self._archive.totals()
            self._archive.heads(Search(key="\0"), 1)
        except StoreError as error:
            self._read_error = f"cannot read the archive of shared tasks: {error}"
            self._context.timers.set("check shared archive", now + OPEN_AGAIN, self._check_archive)
        else:
            self._read_error = ""

    def outdated_entry(self) -> bytes:
        return restored_entry()

    def verify(self, since: Instant, now: Instant, out: Outbox) -> bool:
        return self.repair.check_since(since, out) and (not self._archive.damage or self.replica.rewind())

    def covers(self, index: int) -> bool:
        return self.replica.position >= index

    def is_incomplete(self) -> bool:
        return self.file_repair.lacks_files

    def fetch(self, peer: PeerId, index: int, done: Fetched, now: Instant, out: Outbox) -> None:
        self.directories.erase_outdated()  # the copy may include removals that this voter has missed
        self.copies.fetch(peer, index, done, now, out)

    def lead(self, term: int, now: Instant, out: Outbox) -> None:
        self._starting = term
        self.committed(now, out)
        self.file_repair.fetch_due(now, out)
        self.replica.advance(self._log.commit, lambda written, then, late: self._serve(term, then, late), now, out)

    def step_down(self, now: Instant, out: Outbox) -> None:
        term, self._term, self._starting = self._term, None, None
        if term is not None:
            term.end(now, out)
        for call in list(self._replies):
            self._answer(call, DEPOSED, now, out)

    def _serve(self, number: int, now: Instant, out: Outbox) -> None:
        if self._starting != number:
            return
        context, log = self._context, self._log
        files = FleetFiles(self._files, self.directories, partial(self._run_in, number))
        try:
            borrower = FleetBorrower(
                context,
                self.clock.reading,
                number,
                self._direct,
                self._lending,
                files,
                self._archive,
                MeshAccess(context, self._core, self.clock, now),
                self.metrics,
                log,
                self.file_repair.roots,
                now,
            )
        except StoreError:
            self._check_archive(now, out)
            context.timers.set("fleet host", now + OPEN_AGAIN, partial(self._serve, number))
            return
        journal = journal_in((index, log.entry(index)) for index in range(log.base + 1, log.commit + 1))
        assert journal or not log.base, "a trimmed log must contain a snapshot"
        self._load(number, borrower, journal, records_in(journal), now, out)

    def _load(
        self,
        number: int,
        borrower: FleetBorrower,
        journal: list[Change],
        records: Iterator[Record | None],
        now: Instant,
        out: Outbox,
    ) -> None:
        """Restore the borrower, in several steps if its journal is large, and then begin the term."""
        if self._starting != number:
            return
        context, log = self._context, self._log
        for record in records:
            if record is None:
                context.timers.set("fleet host", now + 1, partial(self._load, number, borrower, journal, records))
                return
            borrower.restore([record])
        if self._is_restored and not log.is_from_intact_peers:
            borrower.restore([(RecordKind.RESTORED, cbor.encode(True))])
        hosting = FleetHosting(number, True, borrower.namespace or self._first_namespace())
        term = self._term = Term(
            context, self._direct, log, borrower, hosting, self._answer, self.repair.watch_reads()
        )
        self._starting, self.replica.on_applied = None, term.on_applied
        # A restored leader begins with a snapshot, which marks the open tasks.
        term.begin([] if self._is_restored else journal, lambda then, late: self._forget_restore(late), now, out)
        if self._notifies is not None:
            self._forward(self._notifies, now, out)

    def _run_in(self, number: int, call: Call, now: Instant, out: Outbox) -> None:
        if self._term is not None and self._term.number == number:
            self._term.run(call, now, out)

    def _first_namespace(self) -> bytes:
        """Return the namespace for a new log. A fleet that has moved to a new federation keeps its old one."""
        secret = self._log.secret
        seed = self._context.federation if secret is None else secret.id
        return self._fleet_lending.namespace or sha256(b"zenmesh shared tasks\0", seed)[:16]

    # the node's events

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind in (RecordKind.RESTORED, RecordKind.FLEET_RESTORED):
            self._is_restored = bool(cbor.decode(body))
        return kind is RecordKind.FLEET_RESTORED

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.FLEET_RESTORED, cbor.encode(True))] if self._is_restored else []

    def begin(self, now: Instant, out: Outbox) -> None:
        if self._log.was_disk_damaged and not self._is_restored:
            self._is_restored = True
            out.persist(RecordKind.FLEET_RESTORED, cbor.encode(True))

    def _forget_restore(self, out: Outbox) -> None:
        if self._is_restored:
            self._is_restored = False
            out.persist(RecordKind.FLEET_RESTORED, cbor.encode(False))

    def messages(self) -> Mapping[MessageType, Inbound]:
        return self._direct.table({MessageType.TO_FLEET: Heard(FleetEnvelope, self._on_envelope)})

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {Departed: self._forward, NotifyConfigured: self._on_notify_configured}

    def _on_envelope(self, peer: PeerId, envelope: FleetEnvelope, now: Instant, out: Outbox) -> None:
        if self._term is not None:
            self._term.receive(peer, envelope, now, out)

    def _on_notify_configured(self, notice: NotifyConfigured, now: Instant, out: Outbox) -> None:
        self._notifies = notice
        self._forward(notice, now, out)

    def _forward(self, notice: Struct, now: Instant, out: Outbox) -> None:
        if self._term is not None:
            self._term.run(partial(self._term.borrower.notify, notice), now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        if self._term is not None:
            self._term.linked(link, now, out)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        if self._term is not None:
            self._term.run(partial(self._term.borrower.disconnect, link), now, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        if self._term is not None:
            self._term.chain_grew(now, out)

    def status(self, now: Instant) -> Mapping[str, object]:
        leader = self._log.leader()
        if leader is None and self._log.secret is None:
            return {}
        shown: results.SharedTasks = {
            "leader": None if leader is None else self._context.name_of(leader.swarm),
            "term": 0 if leader is None else leader.term,
            "serving": self._context.fleet_host is not None,
        }
        if leader is None and self._log.storage.last:
            shown["awaits_leader"] = True
        return {"shared_tasks": shown}

    def warnings(self, now: Instant) -> Iterator[str]:
        if self._read_error and not self._archive.damage:
            yield Coded(Code.ARCHIVE_TROUBLE, self._read_error)
        if self._term is not None:
            yield from self._term.borrower.store.warnings(now)
            yield from self._term.borrower.restored.warnings(now)
        elif self._context.me.peer in self._log.voters():
            yield from shared_archive_warnings(self._context, self.replica.totals)
