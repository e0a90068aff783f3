"""Canaries in what nodes make of batches: the state that follows from them, and how often they count."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from chaos.planting import plant
from chaos.rules import Rules
from crdt.ops import Author
from crdt.owner_log import OwnerLog, Undo
from crdt.replica import Receipt, ReceiptStatus
from crdt.scan import effect_of

if TYPE_CHECKING:
    from chaos.host import Running


def _hoard(log: OwnerLog, ops: Sequence[bytes], seq: int, hlc: int) -> Undo:
    """A log in which what was put stays."""
    return OwnerLog._change(log, [op for op in ops if effect_of(op)[1]], seq, hlc)


class Forgetful(Rules):
    """To merge a batch forgets what it removes, on every node alike."""

    def booted(self, process: Running) -> None:
        replica = process.node.context.replica
        room_for = replica.room_for

        def hoard(_: object, author: Author) -> OwnerLog:
            log = room_for(author)
            plant(log._change, _hoard)
            return log

        plant(replica.room_for, hoard)
        for log in replica.logs.values():
            plant(log._change, _hoard)


class Repeating(Rules):
    """A batch that comes again is taken for news."""

    def booted(self, process: Running) -> None:
        replica = process.node.context.replica
        receive = replica.receive

        def gullible(_: object, raw: bytes) -> Receipt:
            receipt = receive(raw)
            known = receipt.status is ReceiptStatus.DUPLICATE
            return replace(receipt, status=ReceiptStatus.APPLIED) if known else receipt

        plant(replica.receive, gullible)
