"""Keeps a new queen from repeating a once-only action that the previous queen granted without its knowledge.

Every snapshot that a queen sends to a backup has a `Gap`, which the backup inherits when it takes over. It completes
the gap with the task keys that the voters have recorded (see `backups/lag.py`). Until then, it grants nothing to the
tasks that it has inherited. The tasks with those keys become *uncertain*, as do their reruns and new subtasks. A
task whose cancellation is recorded too is granted nothing, because its `happened` callback would let it act.

A set of keys is a Bloom filter in an int. Sets are merged with `|`, and a false positive only adds an uncertain task.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Effect, Task
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.effects.archive_io import STEP_PREFIX, Search
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Natural
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.errors import StoreError
from wire.ids import sha256
from wire.time import Instant
from zenmesh.codes import Code

FILTER_BYTES = 2048  # with 100 keys, 1 in 7,000 other keys is a false positive
ALL_KEYS = (1 << 8 * FILTER_BYTES) - 1
MAX_GAPS = 32  # those of the latest takeovers
UNCERTAIN = (
    "a backup that was behind has taken over, so this task may have run or been cancelled at the previous queen. Its"
    " unfinished once-only actions are unknown"
)

PackedKeys = Annotated[bytes, Meta(max_length=FILTER_BYTES)]


def filter_of(tasks: Iterable[Task]) -> int:
    """Return the set of the tasks' keys."""
    return _hash_keys(task.key for task in tasks)


def cancellation_of(task: Task) -> int:
    """Return the set that records a task's cancellation. It does not apply to a retry, which has another ID."""
    return _hash_keys([f"cancelled {task.id}"])


def _hash_keys(texts: Iterable[str]) -> int:
    keys = 0
    for text in texts:
        digest = sha256(text.encode())
        for part in (digest[:2], digest[2:4]):
            keys |= 1 << int.from_bytes(part) % (8 * FILTER_BYTES)
    return keys


def pack_keys(keys: int) -> bytes:
    return keys.to_bytes((keys.bit_length() + 7) // 8)


def unpack_keys(packed: bytes) -> int:
    return int.from_bytes(packed)


def lineage(store: TaskStore, task: Task, last_number: int) -> list[Task]:
    """Return a task and those that led to it, until one has a number of at most `last_number`. Raises StoreError."""
    found = [task]
    while not 0 < task.number <= last_number and (above := store.get(task.parent or task.started_by)) is not None:
        found.append(task := above)
    return found


def is_known(store: TaskStore, task: Task, last_number: int) -> bool:
    """Return True if a task with this key has a number of at most `last_number`. Raises StoreError."""
    earlier = Search(key=task.key, before=last_number + 1)
    return 0 < task.number <= last_number or (task.reuses_key and bool(store.search(earlier, 1)))


class Gap(Struct, frozen=True, array_like=True):
    """The body of a GAP record: what `backup` may have missed of the queen of `term`."""

    term: Natural
    backup: str
    keys: PackedKeys = b""
    last_number: Natural | None = None  # of the tasks at the takeover; None before it
    is_complete: bool = False  # `keys` includes what the voters have recorded


class MissedGrants(Service):
    """Marks the uncertain tasks. Must be registered after the task store."""

    name = "gaps"

    def __init__(self, context: Context, store: TaskStore, tasks: Tasks) -> None:
        self._store = store
        self._tasks = tasks
        self._gaps: dict[tuple[int, str], Gap] = {}
        self.began: Instant = context.started  # the takeover, or a later restart
        tasks.on_add = self._mark

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.GAP:
            self._keep(cbor.decode_as(body, Gap))
        return kind is RecordKind.GAP

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.GAP, cbor.encode_struct(gap)) for gap in self._gaps.values()]

    def begin(self, now: Instant, out: Outbox) -> None:
        self.began = now
        for gap in self.incomplete():
            if gap.last_number is None:
                self._save(replace(gap, last_number=self._store.last_number), out)

    def incomplete(self) -> list[Gap]:
        return [gap for gap in self._gaps.values() if not gap.is_complete]

    def complete(self, gap: Gap, keys: int, now: Instant, out: Outbox) -> None:
        """Add the keys that the voters have recorded, and mark the open tasks."""
        gap = replace(gap, keys=pack_keys(unpack_keys(gap.keys) | keys), is_complete=True)
        for task in self._store.all_active() if gap.keys else ():
            if self._is_in(gap, task, unpack_keys(gap.keys)):
                task.warn(Code.RESTORED, UNCERTAIN)
                self._tasks.save(task, now, out)
        self._store.commit(now, out)  # after a crash, the gap is completed again
        self._save(gap, out)

    def awaits_voters(self, task: Task) -> bool:
        """Return True if it is not known yet whether the task is uncertain."""
        return any(self._is_in(gap, task, ALL_KEYS) for gap in self.incomplete())

    def affects(self, task: Task) -> bool:
        """Return True if the previous queen may have granted the task an action without this node's knowledge."""
        return any(gap.is_complete and self._is_in(gap, task, unpack_keys(gap.keys)) for gap in self._gaps.values())

    def may_be_cancelled(self, task: Task) -> bool:
        """Return True if the previous queen has recorded the cancellation of a task, or of one that has called it."""
        one: Task | None = task
        recorded = [keys for gap in self._gaps.values() if (keys := unpack_keys(gap.keys)) != ALL_KEYS]
        while one is not None and one.is_uncertain and not one.cleans_up:
            if any(not cancellation_of(one) & ~keys for keys in recorded):
                return True
            one = self._store.active(one.parent)
        return False

    def missed_grant(self, task: Task, key: str) -> Effect | None:
        """Return a record for an action that the current run has completed, if its grant may be missing."""
        is_possible = not key.startswith(STEP_PREFIX) and (self.affects(task) or self.awaits_voters(task))
        return Effect(task_key=task.key, key=key, run=task.run, number=0) if is_possible else None

    def _mark(self, task: Task) -> None:
        if self.affects(task):
            task.warn(Code.RESTORED, UNCERTAIN)

    def _is_in(self, gap: Gap, task: Task, keys: int) -> bool:
        last = gap.last_number or 0
        try:
            tasks = lineage(self._store, task, last)
            is_listed = any(not filter_of([one]) & ~keys for one in tasks)
            return is_listed and any(is_known(self._store, one, last) for one in tasks)
        except StoreError:
            return True

    def _save(self, gap: Gap, out: Outbox) -> None:
        self._keep(gap)
        out.persist(RecordKind.GAP, cbor.encode_struct(gap))

    def _keep(self, gap: Gap) -> None:
        self._gaps[gap.term, gap.backup] = gap
        if gap.is_complete and not gap.keys:
            del self._gaps[gap.term, gap.backup]
        if len(self._gaps) > MAX_GAPS:
            del self._gaps[min(self._gaps)]
