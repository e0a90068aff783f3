"""Records which calls from tasks have been written to shared memory, so that each call takes effect once.

A lender resends a call until it is answered, and the borrower may restart or be replaced by a backup in the meantime.
The receipt is in the same batch as the write, so any node that has one also has the other.

A task can make any number of writes while one call is unanswered, so a receipt's age does not show whether it is
still needed. Instead, a receipt is kept until the lender reuses the call's slot.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

from crdt.ops import Op, OpKind
from mesh.protocol.commands import TaskWrite
from mesh.protocol.core.context import Context
from wire import cbor

COLLECTION = "call-receipts"  # maps a run ID to the [slot, number] pairs of the run's writes, oldest first
MAX_RECEIPTS = 128  # per run; only reached by calls without a slot
MAX_DELETIONS = 64  # per batch


class CallReceipts:
    """Reads the receipts in this swarm's logs, and builds the ops that update them."""

    def __init__(self, context: Context) -> None:
        self._context = context

    def is_written(self, call: TaskWrite) -> bool:
        return (call.slot, call.number) in self._read(call.run)

    def ops_for(self, calls: Sequence[TaskWrite]) -> Iterator[Op]:
        """Yield the ops that record `calls`. A run's first write also deletes the receipts of finished tasks."""
        receipts = {run: self._read(run) for run in dict.fromkeys(call.run for call in calls)}
        if not all(receipts.values()):
            ended = (run for run in self._stored_runs() if run not in receipts and not calls[0].is_active(run))
            yield from (Op(COLLECTION, run, OpKind.DEL, None, ()) for run in islice(ended, MAX_DELETIONS))
        for call in calls:
            if (receipt := (call.slot, call.number)) not in receipts[call.run]:
                kept = [(slot, number) for slot, number in receipts[call.run] if not slot or slot != call.slot]
                receipts[call.run] = [*kept, receipt]
        for run, written in receipts.items():
            yield Op(COLLECTION, run, OpKind.PUT, cbor.encode(written[-MAX_RECEIPTS:]), ())

    def _read(self, run: str) -> list[tuple[int, int]]:
        found = self._context.replica.get(self._context.me.swarm, COLLECTION, run)
        return [] if found is None else cbor.convert(cbor.decode(found.value), list[tuple[int, int]])

    def _stored_runs(self) -> Iterator[str]:
        if (log := self._context.replica.logs.get(self._context.me.author)) is not None:
            yield from log.keys(COLLECTION).matching("", None)
