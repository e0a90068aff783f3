"""Keeps shared tasks from repeating a once-only action after the fleet has continued from an outdated log.

Whatever had not succeeded in that log may have run since, and performed actions of which the log has no record. The
open tasks therefore fail. Every later task that reruns one of the log's keys is *uncertain*, as are its subtasks and
its own reruns. `Grants` tells such a task that each unfinished action has an unknown outcome.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress

from msgspec import msgpack

from lending.protocol.borrower.api.failures import is_unresolved
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.effects.archive_io import Search
from mesh.protocol.core.notices import CompactionDue
from mesh.protocol.core.service import Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.text import counted
from wire.time import Instant
from zenmesh.codes import Code, Coded

RESTORED = Coded(
    Code.RESTORED,
    "the fleet was recovered from a copy that may be outdated, so this task may have continued since: to resume it"
    " with its steps and answers, run `zenmesh task retry`",
)
UNCERTAIN = "this task may have run before the fleet was recovered, so its unfinished once-only actions are unknown"
_MAX_COUNTED = 1000  # failures that one status request reads


class RestoredTasks(Service):
    """It must precede `Tasks`, to see the RESTORED record. Its own record is in every snapshot."""

    def __init__(self, store: TaskStore, tasks: Tasks) -> None:
        self._store = store
        self._tasks = tasks
        self._is_restored = False
        self._last_number = 0  # of the tasks that existed at the latest restore
        self._is_resolved = False  # no restored task awaits a retry, which is final for this term
        tasks.on_add = self._mark

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        self._is_restored |= kind is RecordKind.RESTORED
        if kind is RecordKind.FLEET_LAST_RESTORED:
            self._last_number = msgpack.decode(body, type=int)
        return kind is RecordKind.FLEET_LAST_RESTORED

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.FLEET_LAST_RESTORED, msgpack.encode(self._last_number))] if self._last_number else []

    def fail_open_tasks(self, now: Instant, out: Outbox) -> None:
        """Call this after all services have begun, and before the term's first change.

        Running tasks fail too, or one could take the failure of its subtask for a real outcome.
        """
        self._store.skip_numbers(self._last_number)
        if self._is_restored:
            self._last_number = self._store.last_number
            out.notify(CompactionDue())  # the snapshot replaces the RESTORED record with this service's own
        for task in sorted(self._store.all_active(), key=lambda task: -task.number):  # subtasks first
            if task.restored:
                self._tasks.terminate(task, TaskState.FAILED, RESTORED, now, out)

    def warnings(self, now: Instant) -> Iterator[str]:
        if self._is_resolved or not self._last_number:
            return
        search = Search(state=TaskState.FAILED, before=self._last_number + 1, top_level=True, last_of_key=True)
        try:
            failed = self._store.search(search, _MAX_COUNTED)
            count = sum(task.code == Code.RESTORED and is_unresolved(self._store, task, now) for task in failed)
        except StoreError:  # damage has its own warning
            return
        self._is_resolved = not count
        if count:
            yield Coded(
                Code.RESTORED,
                f"the recovery interrupted {'at least ' if len(failed) == _MAX_COUNTED else ''}"
                f"{counted(count, 'shared task')} that nobody has retried: run `zenmesh task list --shared"
                " --unresolved`, and then `zenmesh task retry ID`",
            )

    def _mark(self, task: Task) -> None:
        parent = self._store.active(task.parent or task.started_by)
        if (parent is not None and parent.is_uncertain) or (task.reuses_key and self._may_have_run(task.key)):
            task.warn(Code.RESTORED, UNCERTAIN)

    def _may_have_run(self, key: str) -> bool:
        with suppress(StoreError):
            earlier = self._store.with_key(key)
            return earlier is not None and (
                earlier.restored or earlier.is_uncertain or earlier.number <= self._last_number
            )
        return self._last_number > 0
