"""The leader's side of the files of shared tasks: copies them to the voters, and decides which must be kept.

    submitter ──fetch──► leader ──DIRECTORIES──► voters ──PROGRESS_COPIED──► a majority has them ──► the submission

The log then lists their root in a TASK_FILES change, again after each snapshot, and `file_repair` takes over.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial

from msgspec import Struct

from lending.protocol.borrower.notices import TaskEnded, TasksRemoved
from lending.protocol.borrower.records.store import KEEP_FILES_MS, TaskStore
from lending.protocol.borrower.records.task import MAX_FILES, Task
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.effects.archive_io import Search
from lending.protocol.effects.chunk_io import INVALID
from lending.protocol.shared.directories import WAIT_FOR_VOTERS, FleetFiles
from lending.protocol.shared.restrictions import too_old_for_files
from mesh.protocol.commands import Failure, FailureKind
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.core.timers import Call
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.service import SharedLog
from wire.errors import StoreError
from wire.ids import PeerId
from wire.time import Instant, seconds
from zenmesh.codes import Code, Coded

ANSWER_WITHIN = seconds(15)
MAX_UNSUCCESSFUL = 50_000  # of each state, which a new leader searches for files
MAX_STORED_FILES = 20 << 30  # bytes, of all tasks that `roots` lists

_COPYING = Coded(Code.FETCHING_FILES, "the voters are still receiving the task's files: repeat the request")
_STALLED = "the task's files are not reaching a majority of the voters: check their disks and connections"
_FULL = (
    f"the files of open shared tasks, and of those that can be retried, have reached {MAX_STORED_FILES >> 30} GiB:"
    " wait for open tasks to finish, or remove failed and cancelled ones with `zenmesh task rm --shared`"
)


class FleetTaskFiles(Service):
    """Part of the fleet's borrower. `inherited` has the roots that the log listed when the term began."""

    def __init__(
        self, context: Context, log: SharedLog, store: TaskStore, files: FleetFiles, inherited: Collection[bytes]
    ) -> None:
        self._context = context
        self._log = log
        self._store = store
        self._files = files
        self._inherited = inherited  # kept until the archive has been searched
        self._retryable: dict[str, tuple[bytes, int]] = {}  # each task's files, and when it ended
        self._waiting: dict[int, tuple[bytes, Call, set[str]]] = {}  # by request: with the voters that have the files
        self.unlogged: list[bytes] = []  # roots for the next TASK_FILES change

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {TaskEnded: lambda notice, now, out: self._note_end(notice.task), TasksRemoved: self._on_removed}

    def roots(self, now: Instant) -> list[bytes]:
        """Return the files of the open tasks, and of those that can be retried."""
        since_ms = self._context.wall_ms(now) - KEEP_FILES_MS
        with suppress(StoreError):
            for state in (TaskState.FAILED, TaskState.CANCELLED) if self._inherited else ():
                for task in self._store.search(Search(state=state, ended_since_ms=since_ms), MAX_UNSUCCESSFUL):
                    self._note_end(task)
            self._inherited = ()
        self._retryable = {id_: one for id_, one in self._retryable.items() if one[1] >= since_ms}
        of_open = (task.files for task in self._store.all_active() if task.files)
        return list(dict.fromkeys((*of_open, *(root for root, _ in self._retryable.values()), *self._inherited)))

    def _note_end(self, task: Task) -> None:
        if task.files and task.state is not TaskState.DONE:
            self._retryable[task.id] = task.files, task.ended_ms

    def _on_removed(self, notice: TasksRemoved, now: Instant, out: Outbox) -> None:
        for id_ in notice.tasks:
            self._retryable.pop(id_, None)

    # submissions

    def replicate(self, request_id: int, root: bytes, source: PeerId, done: Call, now: Instant, out: Outbox) -> None:
        """Call `done` once a majority of the voters has the files, or else reply to the request with a failure."""
        context = self._context
        if older := [peer for peer in self._log.other_voters() if context.links.runs_previous_release(peer)]:
            out.reply(request_id, too_old_for_files(context.name_of_peer(older[0])))
            return
        if not self._has_room_for(root, now):
            out.reply(request_id, Failure(kind=FailureKind.REJECTED, message=Coded(Code.REJECTED, _FULL)))
            return
        self._waiting[request_id] = root, done, set()
        self._files.fetch_here(root, source, partial(self._on_fetched, request_id), now, out, MAX_FILES)
        postpone = partial(self._postpone, request_id, root, self._measure_progress(root))
        context.timers.set(("task files", request_id), now + ANSWER_WITHIN, postpone)

    def _has_room_for(self, root: bytes, now: Instant) -> bool:
        kept = {*self.roots(now), *(awaited for awaited, _, _ in self._waiting.values())}
        return root in kept or self._files.total_size(kept) < MAX_STORED_FILES

    def _measure_progress(self, root: bytes) -> list[int]:
        return [self._files.permille(root), *(self._files.served(root, peer) for peer in self._log.other_replicas())]

    def _postpone(self, request_id: int, root: bytes, before: list[int], now: Instant, out: Outbox) -> None:
        """Answer before the caller gives up on this leader. The transfers continue, and the client retries."""
        message = _STALLED if self._measure_progress(root) == before else _COPYING
        self._fail(request_id, Failure(kind=FailureKind.BUSY, message=message, retry_after_s=1.0), now, out)

    def withdraw(self, request_id: int) -> None:
        self._waiting.pop(request_id, None)
        self._context.timers.cancel(("task files", request_id))
        self._context.timers.cancel(("announce files", request_id))

    def _fail(self, request_id: int, failure: Failure, now: Instant, out: Outbox) -> None:
        self.withdraw(request_id)
        out.reply(request_id, failure)

    def _on_fetched(self, request_id: int, error: str, now: Instant, out: Outbox) -> None:
        if request_id not in self._waiting:
            return
        if error:
            why = f"the leader of the shared tasks cannot accept the task's directory: {error.removeprefix(INVALID)}"
            self._fail(request_id, Failure(kind=FailureKind.REJECTED, message=Coded(Code.REJECTED, why)), now, out)
            return
        root = self._waiting[request_id][0]
        self._announce(request_id, root, now, out)
        self.on_copied(root, self._context.fleet_host or PeerId(""), now, out)

    def _announce(self, request_id: int, root: bytes, now: Instant, out: Outbox) -> None:
        """Ask the voters to fetch the files. A transfer or its confirmation can be lost, so this is repeated."""
        self._files.announce(root, now, out)
        again = partial(self._announce, request_id, root)
        self._context.timers.set(("announce files", request_id), now + WAIT_FOR_VOTERS, again)

    def on_copied(self, root: bytes, voter: PeerId, now: Instant, out: Outbox) -> None:
        for request_id, (awaited, done, holders) in list(self._waiting.items()):
            if awaited == root:
                holders.add(voter)
                if self._context.fleet_host in holders and self._log.is_majority(holders):
                    self.withdraw(request_id)
                    self.unlogged.append(root)
                    done(now, out)
