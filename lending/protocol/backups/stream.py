"""The queen's end of a stream of parcels to one backup. Each new connection starts a new stream.

The first parcel contains a snapshot of the borrower's services. Later parcels contain the records written since then,
and a new snapshot whenever those records exceed the size of the last snapshot. The parcels also carry a paginated
list of the archived tasks, any ended tasks that the backup requests, and the archived steps of those tasks and of the
snapshot's. Sessions are listed and requested like tasks. Only one part of a parcel is in flight at a time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

from msgspec.structs import replace

from lending.protocol.backups.messages import MAX_LISTED, PART, Parcel, Record, WorkCopied, WorkCopy
from lending.protocol.backups.sessions import begin_copy, end_copy, list_sessions, session_records
from lending.protocol.borrower.records.store import TaskStore, checksum
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.records.upgrade import decode_task
from lending.protocol.effects.archive_io import Search
from lending.protocol.transfers.files import Files
from mesh.protocol.core.context import Context
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.errors import StoreError
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import MIB, Channel, MessageType

AGAIN = seconds(2)  # the initial delay before a part is resent; it doubles each time
FIRST_AGAIN = seconds(0.1)  # for a stream's first part: a new backup may still lack the block that names it
LONGEST_PAUSE = seconds(60)
MAX_QUEUED = 16 * MIB  # bytes of records. Beyond this, a snapshot and a new listing replace them
SNAPSHOT_AFTER = 4 * MIB  # the minimum number of record bytes between snapshots
ENDED_PER_PARCEL = 20  # requested tasks per parcel; limited because new records wait for these tasks' files
STEPS_PER_PARCEL = 4 * MIB  # bytes of archived steps


class Parts:
    """Sends one parcel at a time, split into parts, and lets the peer fetch the parcel's directories."""

    def __init__(self, context: Context, peer: PeerId, store: TaskStore, files: Files) -> None:
        self._context = context
        self._peer = peer
        self._store = store
        self._files = files
        self.id = context.rng.bytes(16)
        self._number = 0  # the number of the part in flight, or of the next part
        self._unsent = memoryview(b"")  # the rest of the current parcel, starting with the part in flight
        self._offered: list[bytes] = []

    @property
    def is_idle(self) -> bool:
        return not self._unsent

    @property
    def served(self) -> int:
        """How many bytes of the current parcel's directories the peer has fetched."""
        return sum(self._files.served(root, self._peer) for root in self._offered)

    def expects(self, answer: WorkCopied) -> bool:
        return answer.number == self._number and bool(self._unsent)

    def send(self, parcel: Parcel, now: Instant, out: Outbox) -> None:
        self._offered = directories(self._store, parcel, now)
        for root in self._offered:
            self._files.offer(root, self._peer)
        self._unsent = memoryview(cbor.encode_struct(parcel))
        self._send(AGAIN if self._number else FIRST_AGAIN, now, out)

    def confirmed(self, answer: WorkCopied, now: Instant, out: Outbox) -> bool:
        """Handle an expected acknowledgement by sending the next part, if any.

        Return True if the peer has the whole parcel.
        """
        self._number, self._unsent = self._number + 1, self._unsent[PART:]
        if self._unsent:
            self._send(AGAIN, now, out)
            return False
        self.close()
        return True

    def close(self) -> None:
        """Stop sending the current parcel, and stop offering its directories to the peer."""
        self._context.timers.cancel(("copy", self.id))
        for root in self._offered:
            self._files.withdraw(root, self._peer)
        self._offered, self._unsent = [], memoryview(b"")

    def _send(self, pause: Instant, now: Instant, out: Outbox) -> None:
        def again(then: Instant, late: Outbox) -> None:
            self._send(min(2 * pause, LONGEST_PAUSE), then, late)

        part = WorkCopy(self.id, self._number, bytes(self._unsent[:PART]), len(self._unsent) <= PART)
        out.send(self._peer, Channel.MESH, MessageType.WORK_COPY, part)
        self._context.timers.set(("copy", self.id), now + pause, again)


class Stream:
    """Batches records into parcels and sends them to one backup."""

    def __init__(
        self,
        context: Context,
        peer: PeerId,
        store: TaskStore,
        files: Files,
        snapshot: Callable[[], list[Record]],
    ) -> None:
        self._store = store
        self._snapshot = snapshot
        self.parts = Parts(context, peer, store, files)
        self._queue: list[Record] = []
        self._queued = 0  # bytes
        self._room = 0  # bytes of records until the next snapshot
        self._page: Search | None = Search()  # the next page of the archive
        self._sessions_after: str | None = ""  # the last session that was listed; None once all were
        self._sessions: tuple[tuple[str, int], ...] = ()  # those that the parcel in flight lists
        self._has_announced = False  # the backup expects sessions
        self._wanted: list[str] = []
        self._unfinished: list[str] = []  # the requested tasks whose steps are being sent
        self._steps: deque[Iterator[bytes]] = deque()  # the archived steps that are still to be sent, per task
        self._is_new = True  # the backup may lack steps of the tasks in the snapshot
        self._was_partial = False  # as the latest parcel has stated

    @property
    def is_copying(self) -> bool:
        """True until the backup has been told that it has every archived task, step and session."""
        return self._is_partial or self._was_partial

    @property
    def _is_partial(self) -> bool:
        is_listing = self._page is not None or self._sessions_after is not None or self._has_announced
        return is_listing or bool(self._wanted or self._steps)

    @property
    def has_news(self) -> bool:
        return bool(self._queue or self._room <= 0 or self.is_copying)

    def add(self, records: Sequence[Record]) -> None:
        size = sum(len(body) for _, body in records)
        self._queue += records
        self._queued, self._room = self._queued + size, self._room - size
        if self._queued > MAX_QUEUED:
            self.start_over()

    def start_over(self) -> None:
        """Discard the queued records and send a snapshot next."""
        if self._queue:  # they may include tasks that have since been archived
            self._page, self._sessions_after, self._is_new = Search(), "", True
        self._queue, self._queued, self._room = [], 0, 0

    def send_next(self, now: Instant, out: Outbox) -> None:
        """Start sending the next parcel. The caller must first commit all changes to the task store."""
        snapshot = self._snapshot() if self._room <= 0 else None
        if snapshot is not None:
            self._room = max(SNAPSHOT_AFTER, sum(len(body) for _, body in snapshot))
        if self._is_new:
            self._is_new = False
            self._queue += (announcement := begin_copy(self._store))
            self._has_announced |= bool(announcement)
            busy = dict.fromkeys(task.session_key for task in self._store.all_active() if task.terms.session)
            self._steps += (session_records(self._store, key) for key in busy)
            self._steps += (self._store.archived_steps(task.key) for task in self._store.in_memory())
        self._was_partial = self._is_partial
        listed = () if self._wanted else self._next_page()
        records = *self._queue, *self._next_archived()
        if self._has_announced and self._sessions_after is None and not self._steps:
            self._has_announced, records = False, (*records, *end_copy(self._store))
        self._sessions = self._next_sessions()
        whole = None if snapshot is None else tuple(snapshot)
        parcel = Parcel(records, whole, listed, self._sessions, self._was_partial)
        self._queue, self._queued = [], 0
        self.parts.send(parcel, now, out)

    def confirmed(self, answer: WorkCopied, now: Instant, out: Outbox) -> bool:
        """Handle an expected acknowledgement by sending the next part, if any.

        Return True if the backup has the whole parcel.
        """
        if not self.parts.confirmed(answer, now, out):
            return False
        self._wanted += answer.wanted[: MAX_LISTED - len(self._wanted)]
        wanted = (key for index, (key, _) in enumerate(self._sessions) if index in answer.wanted_sessions)
        self._steps += (session_records(self._store, key) for key in wanted)
        return True

    def _next_page(self) -> tuple[tuple[str, int], ...]:
        page, self._page, tasks = self._page, None, list[Task]()
        with suppress(StoreError):  # a damaged archive must not stop the copy of the running work
            tasks += () if page is None else self._store.archived(page, MAX_LISTED)
        if len(tasks) == MAX_LISTED:
            self._page = Search(before=tasks[-1].number)
        return tuple((task.id, checksum(task)) for task in tasks)

    def _next_sessions(self) -> tuple[tuple[str, int], ...]:
        if self._sessions_after is None or self._steps:
            return ()
        listed, self._sessions_after = list_sessions(self._store, self._sessions_after)
        return listed

    def _next_archived(self) -> Iterator[Record]:
        """Yield steps and requested tasks. A task whose steps need further parcels is sent again after them."""
        if is_new := not self._unfinished:
            self._unfinished, self._wanted = self._wanted[:ENDED_PER_PARCEL], self._wanted[ENDED_PER_PARCEL:]
            with suppress(StoreError):
                tasks = filter(None, map(self._store.get, self._unfinished))
                self._steps += (self._store.archived_steps(task.key) for task in tasks)
        yield from self._next_steps()
        records = (record for id_ in self._unfinished for record in self._store.records_of(id_))
        if not self._steps:
            yield from records
            self._unfinished = []
        elif is_new:
            yield from map(_make_provisional, records)

    def _next_steps(self) -> Iterator[Record]:
        room = STEPS_PER_PARCEL
        while self._steps and room > 0:
            if (record := next(self._steps[0], None)) is None:
                self._steps.popleft()
            else:
                room -= len(record)
                yield int(RecordKind.EFFECT), record


def _make_provisional(record: Record) -> Record:
    """Change an ended task's checksum, so that the backup requests it again if this stream is interrupted."""
    kind, body = record
    if kind != RecordKind.TASK or not (task := decode_task(body)).ended:
        return record
    return kind, cbor.encode_struct(replace(task, ended_ms=task.ended_ms + 1))


def directories(store: TaskStore, parcel: Parcel, now: Instant) -> list[bytes]:
    """Return the directories needed by the latest version of each task in a parcel. Raises RemoteError."""
    bodies = (body for kind, body in parcel.all_records() if kind == RecordKind.TASK)
    tasks = {task.id: task for task in (decode_task(body) for body in bodies)}
    return list(dict.fromkeys(root for task in tasks.values() if store.has_files(task, now) for root in task.roots))
