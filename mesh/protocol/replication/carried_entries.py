"""Writes the entries that a swarm migrated from another federation into its new log.

A signature is valid in only one federation, so the old batches cannot be reused. Instead, switching federations
stores the entries as unsigned records. Each record is kept until its key has been written to the new log.

The swarm that creates a federation in a recovery also imports the shared values, sets and counters. No other swarm
does, so that each counter is imported exactly once.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

from crdt.counters import PNCounter
from crdt.counts import Count
from crdt.ops import Op, OpKind
from crdt.shared import COUNTS, SETS, VALUES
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


class CarriedEntry(Struct, frozen=True, array_like=True, omit_defaults=True):
    """The body of a CARRIED_ENTRY record."""

    key: str
    value: bytes | None = None  # None means that the key is now in the log; for a counter, its idempotency keys
    collection: str = COLLECTION
    element: bytes = b""  # of a set
    total: int = 0  # of a counter

    @property
    def place(self) -> tuple[str, str, bytes]:
        return self.collection, self.key, self.element


class CarriedEntries(Service):
    """Writes the entries migrated from a previous federation as soon as this node may sign."""

    name = "carried-entries"

    def __init__(self, context: Context, writer: Writer) -> None:
        self._context = context
        self._writer = writer
        self._values: dict[tuple[str, str, bytes], CarriedEntry] = {}

    def notices(self) -> Mapping[type, OnNotice]:
        return {SigningChanged: lambda changed, now, out: self._write(now, out)}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.CARRIED_ENTRY:
            entry = cbor.decode_as(body, CarriedEntry, len(body))
            if entry.value is None:
                self._values.pop(entry.place, None)
            else:
                self._values[entry.place] = entry
        return kind is RecordKind.CARRIED_ENTRY

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.CARRIED_ENTRY, cbor.encode_struct(entry)) for entry in self._values.values()]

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
            entries = list(islice(self._values.values(), size))
            ops = [self._op_of(entry) for entry in entries if not self._is_written(entry)]
            if not ops or self._writer.write_now(ops, now, out):
                for entry in entries:
                    del self._values[entry.place]
                    out.persist(RecordKind.CARRIED_ENTRY, cbor.encode_struct(replace(entry, value=None)))
            elif size > 1:  # too much for one batch, or for the log
                size //= 2
            else:
                context.timers.set(self.name, now + RETRY, self._write)
                return

    def _is_written(self, entry: CarriedEntry) -> bool:
        """Return True if the entry was written just before a crash, or a newer write has replaced it.

        Adding an element to a set again is harmless, so elements are not checked.
        """
        replica, me = self._context.replica, self._context.me.swarm
        if entry.collection == VALUES:
            return replica.shared.value(entry.key) is not None
        return entry.collection != SETS and replica.get(me, entry.collection, entry.key) is not None

    def _op_of(self, entry: CarriedEntry) -> Op:
        if entry.collection == SETS:
            return Op(SETS, entry.key, OpKind.ADD, entry.element, ())
        value = entry.value
        if entry.collection == COUNTS:
            value = Count().add(self._context.me.author, entry.total, PNCounter(), 0, value or b"").encode()
        return Op(entry.collection, entry.key, OpKind.PUT, value, ())
