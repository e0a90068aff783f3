"""The services of a node, in the order in which they hear of things; and how the node reaches them.

One row here makes a service part of every node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TypeVar

import msgspec

from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.service import Inbound, OnCommand, OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.replication.shared import SharedMemory
from mesh.protocol.replication.writer import Writer
from mesh.protocol.work.borrowing import Borrowing
from mesh.protocol.work.lending import Lending
from mesh.protocol.work.migration_source import Moves
from mesh.protocol.work.migration_target import Arrivals
from mesh.protocol.work.tasks import Tasks
from mesh.protocol.work.transfers import Transfers
from mesh.protocol.work.usage import Ledger
from wire import cbor
from wire.errors import DecodeError
from wire.time import Instant
from wire.types import MessageType

ServiceT = TypeVar("ServiceT", bound=Service)
Key = TypeVar("Key")
Row = TypeVar("Row")

MAX_SNAPSHOT = 1 << 28  # bytes of one service


def make_services(context: Context, writer: Writer) -> tuple[Service, ...]:
    """The services of one node."""
    direct, files = Direct(context), Transfers(context)
    ledger = Ledger(context)
    lending = Lending(context, direct, files)
    borrowing = Borrowing(context, direct, lending)
    moves = Moves(context, direct, lending, borrowing, files)
    arrivals = Arrivals(context, direct, lending, files, moves)
    tasks, shared = Tasks(context, direct, borrowing, files), SharedMemory(context, writer)
    return files, ledger, lending, borrowing, tasks, moves, arrivals, shared


class Services:
    """All services of one node, as the node sees them: tables of what they answer, and what all of them hear."""

    def __init__(self, services: Iterable[Service]) -> None:
        self._all = tuple(services)
        self.messages: Mapping[MessageType, Inbound] = _joined(service.messages() for service in self._all)
        self.commands: Mapping[type, OnCommand] = _joined(service.commands() for service in self._all)
        self.notices: Mapping[type[msgspec.Struct], OnNotice] = _joined(service.notices() for service in self._all)

    def __iter__(self) -> Iterator[Service]:
        return iter(self._all)

    def find(self, kind: type[ServiceT]) -> ServiceT:
        """The service of a class."""
        return next(service for service in self._all if isinstance(service, kind))

    def message(self, link: Link, kind: MessageType, payload: bytes, now: Instant, out: Outbox) -> None:
        """Hand a member's message to the service that understands it. Raises RemoteError."""
        inbound = self.messages[kind]
        inbound.handle(link, cbor.decode_as(payload, inbound.body), now, out)

    def notice(self, body: msgspec.Struct, now: Instant, out: Outbox) -> None:
        """Hand over what the interpreter tells."""
        self.notices[type(body)](body, now, out)

    def restore(self, kind: RecordKind, body: bytes) -> None:
        """Hand a record from disk to its service. Raises RemoteError when it cannot be read."""
        if not any(service.restore(kind, body) for service in self._all):
            raise DecodeError(f"a record of kind {kind} is of no service")

    def load(self, snapshots: Mapping[str, bytes]) -> int:
        """Restore what the last compaction saved; how many records could not be read."""
        skipped = 0
        for service in self._all:
            try:
                rows = cbor.decode(snapshots.get(service.name, b"\x80"), MAX_SNAPSHOT)
            except DecodeError:
                skipped += 1
                continue
            for row in rows if isinstance(rows, list) else []:
                try:
                    kind, body = row
                    self.restore(RecordKind(kind), body)
                except (DecodeError, ValueError, TypeError):
                    skipped += 1
        return skipped

    def snapshots(self) -> dict[str, bytes]:
        """What a compaction saves, by name."""
        return {
            service.name: cbor.encode([[int(kind), body] for kind, body in service.records()])
            for service in self._all
        }

    def begin(self, now: Instant, out: Outbox) -> None:
        """The node starts."""
        self._each(lambda service: service.begin(now, out))

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """A link to another member is established."""
        self._each(lambda service: service.linked(link, now, out))

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        """The link to a member is gone."""
        self._each(lambda service: service.unlinked(link, now, out))

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Blocks were decided."""
        self._each(lambda service: service.chain_grew(now, out))

    def _each(self, tell: Callable[[Service], None]) -> None:
        for service in self._all:
            tell(service)


def _joined(tables: Iterable[Mapping[Key, Row]]) -> dict[Key, Row]:
    """One table out of those of all services."""
    joined: dict[Key, Row] = {}
    for table in tables:
        assert joined.keys().isdisjoint(table), "two services answer the same"
        joined |= table
    return joined
