"""Reads the shared tasks of a stopped node, and converts its log for a recovered federation."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass

from msgspec import msgpack

from lending.protocol.borrower.records.store import Archived
from lending.protocol.borrower.records.task import Effect, Task
from lending.protocol.borrower.records.upgrade import decode_task, upgrade_task
from lending.protocol.effects.archive_io import Search, WriteArchive
from lending.protocol.shared.archive_io import SharedTaskArchive
from lending.protocol.shared.entries import ChangeKind, ChangeReader, replay_journal, restored_entry, split_snapshot
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.messages import LogBase, LogEntry
from mesh.protocol.shared_log.storage import LogStorage, MemoryLog
from wire import cbor
from wire.errors import StoreError
from wire.ids import PeerId


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedSummary:
    """The shared tasks in a home, including subtasks."""

    open: int
    finished: int | None  # None if the archive of finished tasks is missing or damaged
    newest_ms: int | None  # None if there are no records


def summarize_tasks(log: LogStorage, archive: SharedTaskArchive, federation: bytes) -> SharedSummary:
    """Count the tasks in a log and its archive. Raises RemoteError if a record of the log is invalid."""
    tasks, times = dict[str, Task](), [0]
    for kind, body in replay_journal(_entries(log)):
        if kind == RecordKind.TASK:
            task = decode_task(body)
            tasks[task.id] = task
            times.append(max(task.submitted_ms, task.asked_ms, task.ended_ms, *(a.started_ms for a in task.attempts)))
        elif kind == RecordKind.EFFECT and (step := cbor.decode_as(body, Effect).step):
            times.append(step.at_ms)
        elif kind == RecordKind.ARCHIVED:
            for id_ in cbor.decode_as(body, Archived, len(body)).tasks:
                tasks.pop(id_, None)
    ended, finished = {task.id for task in tasks.values() if task.ended}, None
    with suppress(StoreError):
        position = archive.position(federation)
        for write in _writes_after(log, 0 if archive.damage else position):
            ended.update(task.id for task in write.tasks)
            times += [*(task.ended_ms for task in write.tasks), *(effect.at_ms for effect in write.effects)]
        if position and position >= log.base and not archive.damage:
            times.append(archive.newest_ms())
            unarchived = sum(not archive.heads(Search(prefix=id_), 1) for id_ in ended)
            finished = sum(archive.totals().tasks.values()) + unarchived
        elif not log.base:
            finished = len(ended)
    return SharedSummary(open=len(tasks.keys() - ended), finished=finished, newest_ms=max(times) or None)


def newest_tasks(log: LogStorage, archive: SharedTaskArchive | None, limit: int) -> list[Task]:
    """Return the newest tasks that can be read from a log and its archive, newest first."""
    tasks = dict[str, Task]()
    for kind, body in replay_journal(_entries(log)):
        if kind == RecordKind.TASK:
            task = decode_task(body)
            tasks[task.id] = task
    heads = [task.head for write in _writes_after(log, 0) for task in write.tasks]
    with suppress(StoreError):
        heads += [] if archive is None else archive.heads(Search(), limit)
    for head in heads:
        task = upgrade_task(msgpack.decode(head, type=Task))
        tasks[task.id] = task
    return sorted(tasks.values(), key=lambda task: -task.number)[:limit]


def align_log(log: LogStorage, archive: SharedTaskArchive, position: int) -> LogStorage:
    """Return `log`, or a replacement that starts at the archive's `position` if damage has made it shorter.

    The replacement is a snapshot without the tasks that the archive shows to have finished.
    """
    if position <= log.last:
        return log
    records = replay_journal(_entries(log))
    ids = {decode_task(body).id for kind, body in records if kind == RecordKind.TASK}
    with suppress(StoreError):
        finished = Archived(tuple(id_ for id_ in sorted(ids) if archive.heads(Search(prefix=id_), 1)), ())
        records.append((int(RecordKind.ARCHIVED), cbor.encode_struct(finished)))
    aligned, out = MemoryLog(LogStorage()), Outbox()
    aligned.reset(LogBase(position), out)
    for entry in split_snapshot(records):
        aligned.append(LogEntry(0, entry), out)
    return aligned


def imported_log(log: LogStorage, founder: PeerId, *, is_complete: bool) -> list[tuple[RecordKind, bytes]]:
    """Return the records of the log with which `founder` starts a new federation.

    Unless the log is complete, it ends with a RESTORED record, for its first leader.
    """
    return log.for_new_federation(founder, () if is_complete else [restored_entry()])


def _entries(log: LogStorage) -> Iterator[tuple[int, bytes]]:
    return ((index, log.entry(index).data) for index in range(log.base + 1, log.last + 1))


def _writes_after(log: LogStorage, position: int) -> Iterator[WriteArchive]:
    reader = ChangeReader()
    for index, entry in _entries(log):
        if (change := reader.add(index, entry)) and change.kind == ChangeKind.ARCHIVE and index > position:
            yield msgpack.decode(change.data, type=WriteArchive)
