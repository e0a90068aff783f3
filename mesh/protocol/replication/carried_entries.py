"""Writes the entries that a swarm migrated from another federation into its new log.

A signature is valid in only one federation, so the old batches cannot be reused. Instead, switching federations
stores the entries as unsigned records. Each record is kept until its key has been written to the new log.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice

from msgspec import Struct

from crdt.ops import Op, OpKind
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import SigningChanged
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.memory import COLLECTION
from mesh.protocol.replication.own_entries import RETRY
from mesh.protocol.replication.writer import Writer
from wire import cbor
from wire.text import counted
from wire.time import Instant
from zenmesh.codes import Code, Coded


class CarriedEntry(Struct, frozen=True, array_like=True):
    """The body of a CARRIED_ENTRY record."""

    key: str
    value: bytes | None = None  # None means that the key is now in the log


class CarriedEntries(Service):
    """Writes the entries migrated from a previous federation as soon as this node may sign."""

    name = "carried-entries"

    def __init__(self, context: Context, writer: Writer) -> None:
        self._context = context
        self._writer = writer
        self._values: dict[str, bytes] = {}

    def notices(self) -> Mapping[type, OnNotice]:
        return {SigningChanged: lambda changed, now, out: self._write(now, out)}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.CARRIED_ENTRY:
            entry = cbor.decode_as(body, CarriedEntry, len(body))
            if entry.value is None:
                self._values.pop(entry.key, None)
            else:
                self._values[entry.key] = entry.value
        return kind is RecordKind.CARRIED_ENTRY

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.CARRIED_ENTRY, cbor.encode_struct(CarriedEntry(*row))) for row in self._values.items()]

    def warnings(self, now: Instant) -> Iterator[str]:
        if self._values and self._context.signing:
            yield Coded(
                Code.MEMORY_CLOSED,
                f"this swarm's memory is too full to import {counted(len(self._values), 'key')} from its previous"
                " federation",
            )

    def _write(self, now: Instant, out: Outbox) -> None:
        context, size = self._context, self._context.config.flush_ops
        while self._values and context.signing:
            keys = list(islice(self._values, size))
            missing = (key for key in keys if context.replica.get(context.me.swarm, COLLECTION, key) is None)
            ops = [Op(COLLECTION, key, OpKind.PUT, self._values[key], ()) for key in missing]
            if not ops or self._writer.write_now(ops, now, out):
                for key in keys:
                    del self._values[key]
                    out.persist(RecordKind.CARRIED_ENTRY, cbor.encode_struct(CarriedEntry(key)))
            elif size > 1:  # too much for one batch, or for the log
                size //= 2
            else:
                context.timers.set(self.name, now + RETRY, self._write)
                return
