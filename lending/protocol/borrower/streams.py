"""Receives the streams of this node's tasks."""

from __future__ import annotations

from msgspec.structs import replace

from lending.protocol.borrower.attempt import Attempt
from lending.protocol.borrower.store import TaskStore
from lending.protocol.borrower.task import Task
from lending.protocol.borrower.tasks import Tasks
from lending.protocol.commands import TaskState
from lending.protocol.messages import OutputAck, TaskOutput, TaskResult
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.service import Service
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import MessageType

SHOW_WITHIN = seconds(0.25)  # as events
SAVE_WITHIN = seconds(5)  # an fsync delays every reader, and the lender can send unsaved lines again


class Streams(Service):
    """Handles the parts of TASK_OUTPUT and TASK_RESULT that contain a stream."""

    def __init__(self, context: Context, direct: Direct, store: TaskStore, tasks: Tasks) -> None:
        self._context = context
        self._direct = direct
        self._store = store
        self._tasks = tasks
        self._unsaved: dict[str, None] = {}

    def stop(self, now: Instant, out: Outbox) -> None:
        self._save(now, out)

    def on_output(self, task: Task, peer: PeerId, output: TaskOutput, now: Instant, out: Outbox) -> None:
        """Take lines of a stream from a lender that was assigned the run."""
        attempt = max(index for index, one in enumerate(task.attempts) if (one.run, one.lender) == (output.run, peer))
        log = self._store.live(task).stream
        try:
            offset = log.receive(output.stream, attempt, output.first, output.written or b"")
        except ValueError as error:
            if output.run == task.run:
                self._tasks.terminate(task, TaskState.FAILED, _invalid(error), now, out)
            return
        self._changed(task, now, out)
        self._direct.send(peer, MessageType.OUTPUT_ACK, OutputAck(output.run, output.stream, offset), now, out)
        self._tasks.waiters.changed(task, now, out)

    def on_result(self, task: Task, attempt: Attempt, result: TaskResult, now: Instant, out: Outbox) -> TaskResult:
        """Complete the stream from a result that is about to be accepted. Return the result to accept."""
        log, written = self._store.live(task).stream, result.written
        if not (log or written) or not (result.is_good or result.run == task.run):
            return result
        index = next(index for index, one in enumerate(task.attempts) if one is attempt)
        try:
            if written is not None:
                log.complete(written.id, index, written.data)
            elif not result.lost:
                log.complete(None, index, b"")
        except ValueError as error:
            return replace(result, value=None, output=None, lost=False, error=_invalid(error))
        self._changed(task, now, out)
        self._show(now, out)  # so that it is saved before the result is acknowledged
        return result

    def _changed(self, task: Task, now: Instant, out: Outbox) -> None:
        self._unsaved[task.id] = None
        if self._store.live(task).stream.has_unsaved_restart:  # after a crash, its cursors would look like a gap
            self._save(now, out)
        elif self._context.timers.when("show streams") is None:
            self._context.timers.set("show streams", now + SHOW_WITHIN, self._show)

    def _show(self, now: Instant, out: Outbox) -> None:
        """Add the new lines to their tasks' events, and to the store's next commit."""
        self._context.timers.cancel("show streams")
        tasks, self._unsaved = list(filter(None, map(self._store.active, self._unsaved))), {}
        for task in tasks:
            self._store.save_stream(task)
        for task in tasks:
            self._tasks.waiters.changed(task, now, out)
        if tasks and self._context.timers.when("save streams") is None:
            self._context.timers.set("save streams", now + SAVE_WITHIN, self._store.commit)

    def _save(self, now: Instant, out: Outbox) -> None:
        self._show(now, out)
        self._store.commit(now, out)


def _invalid(error: ValueError) -> str:
    return f"the lender sent an invalid stream: {error}"
