"""Remembers which increments and removals from tasks have been written, even if the node restarts.

A lender resends a call until it is answered. If this node stops between the write and the answer, the resent call
would count twice, or fail because its key is gone. A receipt is therefore persisted with the write. All other writes
to shared memory are idempotent.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec import Struct

from crdt.ops import Author
from mesh.protocol.call_io import CallExecuted, ForTask
from mesh.protocol.commands import Operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import BatchWritten
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.work.borrower.attempt import task_of
from mesh.protocol.work.borrower.store import TaskStore
from mesh.protocol.work.borrower.task_socket.write_rules import WriteRules
from wire import cbor
from wire.time import Instant

MAX_RECEIPTS = 256  # per run; a lender has at most 64 unanswered calls


class Receipt(Struct, frozen=True, array_like=True):
    """The body of a CALL_RECEIPT record: a call, and the batch of this swarm's log that contains its write."""

    run: str
    number: int
    term: int
    seq: int


class CallReceipts(Service):
    """Stores the latest receipts of each running task."""

    name = "receipts"

    def __init__(self, context: Context, store: TaskStore, writes: WriteRules) -> None:
        self._context = context
        self._store = store
        self._writes = writes
        self._receipts: dict[str, dict[int, Receipt]] = {}  # by run and call number
        self._requests: dict[tuple[str, int], int] = {}  # the request ID of each executing call

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {BatchWritten: self._on_written, CallExecuted: self._on_executed}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.CALL_RECEIPT:
            self._add(cbor.decode_as(body, Receipt))
        return kind is RecordKind.CALL_RECEIPT

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        self._drop_ended_runs()
        receipts = (receipt for of_run in self._receipts.values() for receipt in of_run.values())
        return [(RecordKind.CALL_RECEIPT, cbor.encode_struct(receipt)) for receipt in receipts]

    def deduplicate(self, request_id: int, call: ForTask) -> Operation:
        """Return the operation to execute for `call`, and keep a receipt if repeating it would be unsafe."""
        repetition = self._writes.repetition_of(call.operation)
        if call.number is not None and repetition is not call.operation:
            if self._is_written(call.run, call.number):
                return repetition
            self._requests[call.run, call.number] = request_id
        return call.operation

    def _is_written(self, run: str, number: int) -> bool:
        if (receipt := self._receipts.get(run, {}).get(number)) is None:
            return False
        head = self._context.replica.head(Author(self._context.me.swarm, receipt.term))
        return head is not None and head.seq >= receipt.seq  # a backup may inherit a receipt without its batch

    def _on_written(self, batch: BatchWritten, now: Instant, out: Outbox) -> None:
        for (run, number), request_id in self._requests.items():
            if request_id in batch.request_ids:
                if run not in self._receipts:
                    self._drop_ended_runs()
                self._add(receipt := Receipt(run, number, self._context.me.term, batch.seq))
                out.persist(RecordKind.CALL_RECEIPT, cbor.encode_struct(receipt))

    def _on_executed(self, executed: CallExecuted, now: Instant, out: Outbox) -> None:
        self._requests.pop((executed.call.run, executed.call.number), None)

    def _add(self, receipt: Receipt) -> None:
        receipts = self._receipts.setdefault(receipt.run, {})
        receipts[receipt.number] = receipt
        if len(receipts) > MAX_RECEIPTS:
            del receipts[next(iter(receipts))]

    def _drop_ended_runs(self) -> None:
        self._receipts = {run: kept for run, kept in self._receipts.items() if self._store.active(task_of(run))}
