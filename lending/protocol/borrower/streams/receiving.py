"""Receives the streams of this node's tasks."""

from __future__ import annotations

from msgspec.structs import replace

from lending.protocol.borrower.records.attempt import Attempt
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.messages.stream_batches import StreamAcks, StreamParts
from lending.protocol.messages.task_messages import OutputAck, TaskOutput, TaskResult
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Handle, Heard
from mesh.protocol.core.service import Service
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import MessageType

SHOW_WITHIN = seconds(0.25)  # as events
SHOW_UNAWAITED_WITHIN = seconds(1)  # if no request is waiting for the task
SAVE_WITHIN = seconds(5)  # an fsync delays every reader, and the lender can send unsaved lines again


class Streams(Service):
    """Handles the parts of TASK_OUTPUT and TASK_RESULT that contain a stream."""

    def __init__(self, context: Context, direct: Direct, store: TaskStore, tasks: Tasks) -> None:
        self._context = context
        self._direct = direct
        self._store = store
        self._tasks = tasks
        self._unsaved: dict[str, Instant] = {}  # by task: when its new lines must be shown
        self._acks: list[OutputAck] | None = None  # set while a STREAM_PARTS is being handled

    def stop(self, now: Instant, out: Outbox) -> None:
        self._show(list(self._unsaved), now, out)
        self._store.commit(now, out)

    def hear_parts(self, on_output: Handle) -> Heard:
        """Return a handler for STREAM_PARTS, given the guarded handler for TASK_OUTPUT."""

        def handle(peer: PeerId, batch: StreamParts, now: Instant, out: Outbox) -> None:
            acks = self._acks = []
            try:
                for part in batch.parts:
                    on_output(peer, part.as_output(), now, out)
            finally:
                self._acks = None
            self._direct.send(peer, MessageType.STREAM_ACKS, StreamAcks(tuple(acks)), now, out)

        return Heard(StreamParts, handle)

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
        ack = OutputAck(output.run, output.stream, offset)
        if self._acks is None:
            self._direct.send(peer, MessageType.OUTPUT_ACK, ack, now, out)
        else:
            self._acks.append(ack)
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
        self._show([task.id], now, out)  # so that it is saved before the result is acknowledged
        return result

    def _changed(self, task: Task, now: Instant, out: Outbox) -> None:
        self._unsaved.setdefault(task.id, now + SHOW_UNAWAITED_WITHIN)
        if self._store.live(task).stream.has_unsaved_restart:  # after a crash, its cursors would look like a gap
            self._show([task.id], now, out)
            self._store.commit(now, out)
        elif self._context.timers.when("show streams") is None:
            self._context.timers.set("show streams", now + SHOW_WITHIN, self._show_due)

    def _show_due(self, now: Instant, out: Outbox) -> None:
        is_awaited = self._tasks.waiters.is_awaited
        self._show([id_ for id_, due in self._unsaved.items() if due <= now or is_awaited(id_)], now, out)
        if self._unsaved:
            self._context.timers.set("show streams", now + SHOW_WITHIN, self._show_due)

    def _show(self, ids: list[str], now: Instant, out: Outbox) -> None:
        """Add the new lines of these tasks to their events, and to the store's next commit."""
        for id_ in ids:
            self._unsaved.pop(id_, None)
        tasks = list(filter(None, map(self._store.active, ids)))
        for task in tasks:
            self._store.save_stream(task)
        for task in tasks:
            self._tasks.waiters.changed(task, now, out)
        if tasks and self._context.timers.when("save streams") is None:
            self._context.timers.set("save streams", now + SAVE_WITHIN, self._store.commit)


def _invalid(error: ValueError) -> str:
    return f"the lender sent an invalid stream: {error}"
