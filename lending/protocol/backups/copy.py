"""A backup's copy of its queen's work.

Ended tasks and effects are written to the backup's own task store, because they are numerous and need no processing.
All other records are kept by `Copy`, and no service reads them until the backup takes over.

Each snapshot starts a new generation of COPIED records. A generation takes effect only when its last record is
written, so a crash in the middle of a snapshot leaves the previous generation intact.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum

from msgspec import Struct

from lending.protocol.backups.messages import Parcel, Record
from lending.protocol.borrower.records.live import SavedOutput
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Effect, Task
from lending.protocol.borrower.records.upgrade import decode_task
from lending.protocol.effects.archive_io import STEP_PREFIX, ArchiveWritten
from lending.protocol.transfers.files import Files
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Natural
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.errors import StoreError
from wire.time import Instant

COMPLETE = 0  # a pseudo record kind that marks the end of a snapshot
DROPPED = RecordKind.ARCHIVED  # a pseudo record kind: the task with this ID has ended or was removed
EXTENT = RecordKind.COPIED  # a pseudo record kind whose body is an `Extent`


class Extent(bytes, Enum):
    """How much of the swarm's work a copy covers."""

    FULL = b"full"  # it was complete at some time. The chain says whether it still is
    ARCHIVED = b"archived"  # like FULL, and some of its tasks, steps or sessions are only in this node's archive
    PARTIAL = b"partial"  # the first copy is unfinished, or the copy may lack an acknowledged change
    OUTDATED = b"own"  # it is from before the latest takeover, and may be this node's own work


class Copied(Struct, frozen=True, array_like=True):
    """The body of a COPIED record, which wraps one of the queen's records."""

    generation: Natural
    kind: Natural
    body: bytes


@dataclass(slots=True)
class _OpenTask:
    body: bytes = b""
    keys: tuple[str, ...] = ()  # its own, and that of its session
    roots: list[bytes] = field(default_factory=list)
    output: list[bytes] = field(default_factory=list)


@dataclass(slots=True)
class _Generation:
    number: int
    tasks: dict[str, _OpenTask] = field(default_factory=dict)
    others: list[Record] = field(default_factory=list)
    extent: bytes = b""  # empty in a copy that 0.11 has stored, and after a takeover

    def put(self, kind: int, body: bytes) -> None:
        if kind == RecordKind.TASK:
            task = decode_task(body)
            kept = self.tasks.setdefault(task.id, _OpenTask())
            kept.body, kept.keys, kept.roots = body, (task.key, task.session_key), task.roots
        elif kind == RecordKind.OUTPUT:
            self.tasks.get(cbor.decode_as(body, SavedOutput, len(body)).task, _OpenTask()).output.append(body)
        elif kind == DROPPED:
            self.tasks.pop(body.decode(), None)
        elif kind == EXTENT:
            self.extent = body
        else:
            self.others.append((kind, body))

    def records(self) -> list[Record]:
        tasks = [(int(RecordKind.TASK), task.body) for task in self.tasks.values()]
        output = [(int(RecordKind.OUTPUT), body) for task in self.tasks.values() for body in task.output]
        return [*tasks, *output, *self.others, *([(int(EXTENT), self.extent)] if self.extent else [])]


class Copy(Service):
    """Stores the records that the queen replicates to this backup. Must be registered before `Tasks`."""

    name = "copy"

    def __init__(self, context: Context, store: TaskStore, files: Files) -> None:
        self._context = context
        context.lacks_copy = True
        self.was_disk_damaged = False
        self._store = store
        self._full = Extent.FULL  # or ARCHIVED, while the archive is not empty
        self._now = _Generation(0)
        self._next = self._now  # the newest generation, complete or not
        store.copied_keys = lambda: [key for task in self._now.tasks.values() for key in task.keys if key]
        files.keep_found(self.name, lambda now: self.roots())

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {ArchiveWritten: self._on_archived}

    def begin(self, now: Instant, out: Outbox) -> None:
        """Wait for a new copy if the disk has lost part of this one. The chain may still list it as eligible."""
        self._inspect_archive()
        has_lost_archive = self._now.extent == Extent.ARCHIVED and self._full is not Extent.ARCHIVED
        if (has_lost_archive or self.was_disk_damaged) and not self.is_empty:
            self.mark_partial(out)

    def mark_partial(self, out: Outbox) -> None:
        """Wait for a new copy, because this one may lack an acknowledged change."""
        if not self._context.lacks_copy:
            self._set_extent(Extent.PARTIAL, out)

    def mark_outdated(self, out: Outbox) -> None:
        """Wait for a new copy after a takeover. This one may have unacknowledged steps that the new queen lacks."""
        if not self.is_empty:
            self._set_extent(Extent.OUTDATED, out)

    def _on_archived(self, written: ArchiveWritten, now: Instant, out: Outbox) -> None:
        if not written.error:
            self._inspect_archive()
            if self._now.extent in (Extent.FULL, Extent.ARCHIVED):
                self._set_extent(self._full, out)

    def _inspect_archive(self) -> None:
        with suppress(StoreError):
            self._full = Extent.FULL if self._store.is_archive_empty() else Extent.ARCHIVED

    def _set_extent(self, extent: Extent, out: Outbox) -> None:
        if self._now.extent != extent:
            self._write(self._now.number, [(EXTENT, extent.value)], out)

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.COPIED:
            self._put(cbor.decode_as(body, Copied, len(body)))
        elif kind is RecordKind.RESTORED and not self.is_empty:  # it also applies to the tasks to be inherited
            self._now.put(kind, body)
        return kind is RecordKind.COPIED

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        rows = [*self.work(), (COMPLETE, b"")] if self._now.number else []
        return [(RecordKind.COPIED, cbor.encode_struct(Copied(self._now.number, *row))) for row in rows]

    @property
    def is_empty(self) -> bool:
        return not (self._now.tasks or self._now.others or self._now.extent)

    def work(self) -> list[Record]:
        """Return the records that describe unfinished work."""
        return self._now.records()

    def open_tasks(self) -> list[str]:
        return list(self._now.tasks)

    def roots(self) -> set[bytes]:
        return {root for task in self._now.tasks.values() for root in task.roots}

    def replace(
        self, records: Iterable[Record], without: Collection[str], extent: Extent, now: Instant, out: Outbox
    ) -> None:
        """Store a snapshot in place of all earlier records."""
        self.keep([*self._open_work(records, without, now, out), (EXTENT, extent.value)], out)

    def store(self, parcel: Parcel, without: Collection[str], wanted: set[str], now: Instant, out: Outbox) -> None:
        """Store a parcel from the queen. Records that belong to the tasks in `without` are skipped.

        `wanted` has the IDs of the ended tasks that this node has requested. Those that have arrived are removed.
        """
        if self._context.lacks_copy:
            self._forget_steps(self._keys_to_resend(parcel, wanted), now, out)
        self._write(self._now.number, self._open_work(parcel.records, without, now, out), out)
        extent = Extent.PARTIAL if parcel.is_partial and self._context.lacks_copy else self._full
        if parcel.snapshot is not None:
            self.replace(parcel.snapshot, without, extent, now, out)
        else:
            self._set_extent(extent, out)

    def _keys_to_resend(self, parcel: Parcel, wanted: set[str]) -> list[str]:
        """Return the task keys whose steps the queen sends in full, starting with this parcel, or does not have."""
        keys: list[str] = []
        for task in _tasks_in(parcel.records) if wanted else ():
            keys += [task.key] if task.id in wanted else []
            wanted.discard(task.id)
        if self._now.extent == Extent.OUTDATED:
            # The new queen may know only an earlier task with a reused key, and would not send that one's steps.
            keys += (task.key for task in _tasks_in(self.work()) if not task.reuses_key)
            keys += (task.key for task in _tasks_in(parcel.snapshot or ()))
        return keys

    def _forget_steps(self, task_keys: Iterable[str], now: Instant, out: Outbox) -> None:
        """Erase steps, answers and messages. The last ones of an earlier queen may never have been acknowledged."""
        for task_key in task_keys:
            with suppress(StoreError):
                for key in [key for key in self._store.effect_sizes(task_key) if key.startswith(STEP_PREFIX)]:
                    self._store.keep_effect(Effect(task_key=task_key, key=key, run="", number=0), now, out)

    def keep(self, records: Iterable[Record], out: Outbox) -> None:
        """Replace the stored copy with exactly these records, written as a new generation of COPIED records."""
        self._write(self._next.number + 1, [*records, (COMPLETE, b"")], out)

    def drop(self, ids: Iterable[str], out: Outbox) -> list[bytes]:
        """Remove these tasks from the backup's copy, and return the root hashes of their directories.

        The tasks' records remain on disk until the next compaction.
        """
        found = {id_: self._now.tasks[id_].roots for id_ in ids if id_ in self._now.tasks}
        self._write(self._now.number, [(DROPPED, id_.encode()) for id_ in found], out)
        return [root for roots in found.values() for root in roots]

    def _open_work(
        self, records: Iterable[Record], without: Collection[str], now: Instant, out: Outbox
    ) -> list[Record]:
        """Write ended tasks and effects to the task store, and return the records of the unfinished work.

        Tasks whose IDs are in `without` are skipped.
        """
        kept: list[Record] = []
        for kind, body in records:
            if kind == RecordKind.TASK:
                if (task := decode_task(body)).id in without:
                    continue
                if task.ended:
                    self._store.keep_copy(task, now)
                kept.append((DROPPED, task.id.encode()) if task.ended else (kind, body))
            elif kind == RecordKind.EFFECT:
                self._store.keep_effect(cbor.decode_as(body, Effect), now, out)
            elif kind == RecordKind.OUTPUT:
                kept += [] if cbor.decode_as(body, SavedOutput, len(body)).task in without else [(kind, body)]
            elif kind not in (RecordKind.ARCHIVED, COMPLETE):  # this node has its own archive
                kept.append((kind, body))
        self._store.commit(now, out)
        return kept

    def _write(self, generation: int, records: Iterable[Record], out: Outbox) -> None:
        for kind, body in records:
            self._put(copied := Copied(generation, int(kind), body))
            out.persist(RecordKind.COPIED, cbor.encode_struct(copied))

    def _put(self, copied: Copied) -> None:
        if copied.generation > self._next.number:
            self._next = _Generation(copied.generation)
        for generation in (self._now, self._next):
            if generation.number == copied.generation:
                if copied.kind == COMPLETE:
                    self._now = generation
                else:
                    generation.put(copied.kind, copied.body)
                self._context.lacks_copy = not self._now.number or self._now.extent in (
                    Extent.PARTIAL,
                    Extent.OUTDATED,
                )
                return


def _tasks_in(records: Iterable[Record]) -> Iterator[Task]:
    return (decode_task(body) for kind, body in records if kind == RecordKind.TASK)
