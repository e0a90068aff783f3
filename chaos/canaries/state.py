"""Injected bugs in applying batches: removals are ignored, or duplicates are applied again."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from crdt.ops import Author
from crdt.owner_log import OwnerLog, Undo
from crdt.replica import Receipt, ReceiptStatus
from crdt.scan import effect_of


def _skip_removals(log: OwnerLog, ops: Sequence[bytes], seq: int, hlc: int) -> Undo:
    """Injected bug: apply a batch of operations to a log, but skip the operations that remove data."""
    return OwnerLog._change(log, [op for op in ops if effect_of(op)[1]], seq, hlc)


class MergeForgetsRemove(Rules):
    """Injected bug: every node ignores the removals in a batch."""

    def booted(self, process: Running) -> None:
        replica = process.node.context.replica
        room_for = replica.room_for

        def planted_log(_: object, author: Author) -> OwnerLog:
            log = room_for(author)
            plant(log._change, _skip_removals)
            return log

        plant(replica.room_for, planted_log)
        for log in replica.logs.values():
            plant(log._change, _skip_removals)


class DedupeMissing(Rules):
    """Injected bug: a duplicate batch is treated as new."""

    def booted(self, process: Running) -> None:
        replica = process.node.context.replica
        receive = replica.receive

        def receive_as_new(_: object, raw: bytes) -> Receipt:
            receipt = receive(raw)
            known = receipt.status is ReceiptStatus.DUPLICATE
            return replace(receipt, status=ReceiptStatus.APPLIED) if known else receipt

        plant(replica.receive, receive_as_new)
