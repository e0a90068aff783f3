"""Gives each forwarded call one effect, however often a failover or a lost reply makes its caller repeat it.

A call that changes the tasks leaves a *receipt*, which is committed together with the change. Any leader that finds
the receipt completes the original call instead of executing a new one.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

import msgspec
from msgspec import Struct, msgpack

from lending.protocol.borrower.api.replies import Refused
from lending.protocol.borrower.api.reruns import TaskDismiss, TaskRetry
from lending.protocol.borrower.mailbox.operations import TaskSend
from lending.protocol.borrower.notices import TasksRemoved
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.sessions.service import RemoveSession
from lending.protocol.commands.task_commands import (
    MAX_WAIT_S,
    CancelBatch,
    TaskAnswer,
    TaskRemove,
    TaskShow,
    TaskStop,
    TaskSubmit,
    TaskSubmitMany,
)
from lending.protocol.copies.removals import RemovalAdvanced, RemovalProgress, ResumeRemoval
from mesh.protocol.commands import Failure, FailureKind, Operation, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, OnNotice, Service
from mesh.protocol.effects import RecordKind, Reply
from mesh.protocol.outbox import Outbox
from wire.time import Instant, seconds
from zenmesh.codes import Code, Coded, plain

CHANGES = (
    TaskSubmit,
    TaskSubmitMany,
    TaskStop,
    CancelBatch,
    TaskAnswer,
    TaskSend,
    TaskRetry,
    TaskDismiss,
    TaskRemove,
    RemoveSession,
)
REPEAT_WITHIN = seconds(30)  # a caller repeats a call for this long, plus the time that the operation itself may wait
KEEP = 2 * REPEAT_WITHIN
SWEEP_EVERY = seconds(20)


class Receipt(Struct, frozen=True, array_like=True):
    """Records that a call was accepted. A FLEET_RECEIPTS record is a list of these."""

    call: bytes
    result: bytes = b""  # as JSON, if the tasks' state does not show it
    removal: RemovalProgress | None = None


_RECEIPTS = msgpack.Decoder(list[Receipt])


class Receipts(Service):
    """Executes the forwarded calls of the fleet's borrower with `run`, and keeps their receipts."""

    def __init__(self, context: Context, store: TaskStore, run: OnCommand) -> None:
        self._context = context
        self._store = store
        self._run = run
        self._receipts: dict[bytes, Receipt] = {}
        self._until: dict[bytes, Instant] = {}
        self._removals: dict[int, bytes] = {}  # the call of each `task/rm`, by request ID

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {RemovalAdvanced: self._on_removal_advanced, TasksRemoved: self._on_tasks_removed}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.FLEET_RECEIPTS:
            self._receipts |= {receipt.call: receipt for receipt in _RECEIPTS.decode(body)}
        return kind is RecordKind.FLEET_RECEIPTS

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.FLEET_RECEIPTS, msgpack.encode(list(self._receipts.values())))] if self._receipts else []

    def begin(self, now: Instant, out: Outbox) -> None:
        self._until = dict.fromkeys(self._receipts, now + seconds(MAX_WAIT_S) + KEEP)
        self._sweep(now, out)

    def execute(self, call: bytes, request_id: int, operation: Operation, now: Instant, out: Outbox) -> None:
        """Execute a call, or complete it if it has a receipt. Raises Refused and StoreError."""
        receipt = self._receipts.get(call)
        if receipt is None:
            self._run(request_id, operation, now, out)
            if isinstance(operation, CHANGES):
                self._issue(call, request_id, operation, now, out)
        elif receipt.result:
            out.reply(request_id, Success(result=msgspec.json.decode(receipt.result)))
        else:
            self._run(request_id, self._completion(receipt, operation), now, out)
        if isinstance(operation, TaskRemove):
            self._removals[request_id] = call

    def _issue(self, call: bytes, request_id: int, operation: Operation, now: Instant, out: Outbox) -> None:
        """Save a receipt for the call that has just been executed, unless it was refused."""
        replies = (one for one in out.effects if isinstance(one, Reply) and one.request_id == request_id)
        outcome, result = next((reply.outcome for reply in replies), None), b""
        if isinstance(outcome, Failure):
            return
        if outcome is not None and isinstance(operation, CancelBatch | TaskRetry | RemoveSession):
            result = msgspec.json.encode(dict(outcome.result), enc_hook=plain)
        self._until[call] = now + seconds(operation.patience_s()) + KEEP
        self._save(Receipt(call, result), out)

    def _completion(self, receipt: Receipt, operation: Operation) -> Operation:
        """Return the operation that finishes an accepted call, and produces its result."""
        match operation:
            case TaskSubmit() | TaskSubmitMany():
                items = operation.items if isinstance(operation, TaskSubmitMany) else (operation,)
                if any(self._store.with_key(item.key or "") is None for item in items):
                    why = "the submission was accepted, but its task has since been removed"
                    raise Refused(FailureKind.USAGE, Coded(Code.UNKNOWN_TASK, why))
                return replace(operation, rerun=False)
            case TaskStop(task=task) | TaskAnswer(task=task) | TaskSend(task=task):
                return TaskShow(task=task, peek=True)
            case TaskRemove() if receipt.removal is not None:
                return ResumeRemoval(progress=receipt.removal)
            case _:
                return operation

    def _save(self, receipt: Receipt, out: Outbox) -> None:
        self._receipts[receipt.call] = receipt
        out.persist(RecordKind.FLEET_RECEIPTS, msgpack.encode([receipt]))

    def _on_removal_advanced(self, notice: RemovalAdvanced, now: Instant, out: Outbox) -> None:
        if (call := self._removals.get(notice.request_id)) in self._receipts:
            self._save(Receipt(call, removal=notice.progress), out)

    def _on_tasks_removed(self, notice: TasksRemoved, now: Instant, out: Outbox) -> None:
        """Erase the results that contain the keys of removed tasks."""
        for receipt in [one for one in self._receipts.values() if one.result]:
            if any(row["id"] in notice.tasks for row in msgspec.json.decode(receipt.result).get("tasks", ())):
                self._save(Receipt(receipt.call), out)

    def _sweep(self, now: Instant, out: Outbox) -> None:
        for call in [call for call, until in self._until.items() if until <= now]:
            del self._receipts[call], self._until[call]
        self._removals = {request: call for request, call in self._removals.items() if call in self._receipts}
        self._context.timers.set("receipts", now + SWEEP_EVERY, self._sweep)
