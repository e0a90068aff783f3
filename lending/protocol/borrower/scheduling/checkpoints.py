"""Receives the checkpoints that arrive in the middle of a turn, or after the task has ended.

A late checkpoint must not replace a newer one. A task therefore accepts a checkpoint only from the most recent lender
of its last attempt, and only if the checkpoint's number is higher than all earlier ones (see `Turn.takes`).

The next turn is a separate task, with its own copy of the checkpoint that it starts from. A late checkpoint updates
the next turn's copy only if that turn has not started running.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial

from lending.protocol.borrower.records.attempt import LAST, task_of
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.messages.task_messages import Checkpoint, TaskResult
from lending.protocol.transfers.files import Files
from mesh.protocol.core.timers import Call
from mesh.protocol.outbox import Outbox
from mesh.protocol.trace import TraceKind
from wire.errors import StoreError
from wire.ids import PeerId
from wire.time import Instant


class Checkpoints:
    """Fetches the directories of checkpoints, and saves each checkpoint with its task."""

    def __init__(self, files: Files, store: TaskStore, tasks: Tasks) -> None:
        self._files = files
        self._store = store
        self._tasks = tasks
        # The roots being fetched, keyed by run ID and whether the checkpoint is the run's final one.
        self._fetching: dict[tuple[str, bool], list[bytes]] = {}
        files.keep_found("checkpoints", lambda now: [root for roots in self._fetching.values() for root in roots])

    def of_running(self, peer: PeerId, run: str, checkpoint: Checkpoint, now: Instant, out: Outbox) -> None:
        """Fetch and save a checkpoint of a running turn.

        If the fetch fails, the lender offers the checkpoint again.
        """
        number = min(checkpoint.number, LAST - 1)

        def keep(task: Task) -> None:
            task.turn.keep_checkpoint(checkpoint, number)

        self._take(peer, run, number, checkpoint.roots, keep, None, now, out)

    def of_ended(self, peer: PeerId, result: TaskResult, acknowledge: Call, now: Instant, out: Outbox) -> None:
        """Fetch and save the last checkpoint of a task that was cancelled or timed out while it was running."""
        roots = [] if result.checkpoint is None else result.checkpoint.roots
        self._take(peer, result.run, LAST, roots, lambda task: task.turn.keep_work(result), acknowledge, now, out)

    def _take(
        self,
        peer: PeerId,
        run: str,
        number: int,
        roots: list[bytes],
        keep: Callable[[Task], None],
        done: Call | None,
        now: Instant,
        out: Outbox,
    ) -> None:
        def fetch(left: list[bytes], error: str, then: Instant, late: Outbox) -> None:
            if left and not error:
                self._files.fetch(left[0], peer, partial(fetch, left[1:]), then, late)
                return
            del self._fetching[run, number == LAST]
            with suppress(StoreError):  # no acknowledgement is sent, so the lender resends on the next link
                if not error and (task := self._taker(peer, run, number)) is not None:
                    keep(task)
                    self._tasks.checkpoint_came(task, then, late)
                    if number != LAST:
                        late.trace(TraceKind.CHECKPOINT, run=run, step="received", number=number)
                if not error and done is not None:
                    done(then, late)

        if self._taker(peer, run, number) is None:
            if done is not None:
                done(now, out)
        elif (run, number == LAST) not in self._fetching:
            self._fetching[run, number == LAST] = roots
            fetch(roots, "", now, out)

    def _taker(self, peer: PeerId, run: str, number: int) -> Task | None:
        """Return the task that the run belongs to, or None if the task does not accept this checkpoint.

        The task is looked up on every call, because the task may be archived while the checkpoint is being fetched.
        """
        found = self._store.get(task_of(run))
        return self._store.whole(found) if found is not None and found.turn.takes(peer, run, number) else None
