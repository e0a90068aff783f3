"""The write-ahead table: records that must be durable before anything that depends on them is sent."""

from __future__ import annotations

from collections.abc import Callable

from chaos.checkers.consensus.statements import persisted_statement
from mesh.protocol.effects import Persist, RecordKind
from wire.types import MessageType


def vote(kind: MessageType) -> Callable[[Persist], bool]:

    def is_one(record: Persist) -> bool:
        kept = persisted_statement(record)
        return kept is not None and kept[1].kind is kind

    return is_one


def kept(kind: RecordKind) -> Callable[[Persist], bool]:
    return lambda record: record.kind is kind


# Each entry matches one kind of record, which must be durable before anything that depends on it is sent.
ROWS: dict[str, Callable[[Persist], bool]] = {
    "PRE_PREPARE": vote(MessageType.PRE_PREPARE),
    "PREPARE": vote(MessageType.PREPARE),
    "COMMIT": vote(MessageType.COMMIT),
    "VIEW_CHANGE": vote(MessageType.VIEW_CHANGE),
    "NEW_VIEW": vote(MessageType.NEW_VIEW),
    "decision": kept(RecordKind.BLOCK),
    "BALLOT": kept(RecordKind.BALLOT),
    "BATCH": kept(RecordKind.BATCH),
    "refutation": kept(RecordKind.INCARNATION),
}
