"""Merges the handlers of a node's services into one table for each kind of input."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TypeVar, cast

import msgspec

from mesh.protocol.core.notices import LinkClosed, Linked, MemberGone
from mesh.protocol.core.service import Gossip, Inbound, OnCommand, OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from wire.errors import DecodeError
from wire.time import Instant
from wire.types import MessageType

ServiceT = TypeVar("ServiceT", bound=Service)
Key = TypeVar("Key")
Row = TypeVar("Row")


class Services:
    """The services of one node. A message or a command has one handler; a notice may have several."""

    def __init__(self, services: Iterable[Service]) -> None:
        self._all = tuple(services)
        self._by_class = {kind: service for service in self._all for kind in type(service).mro()}
        self.finishing = [service for service in self._all if type(service).end_step is not Service.end_step]
        self.messages: Mapping[MessageType, Inbound] = _joined(service.messages() for service in self._all)
        self.gossip: Mapping[MessageType, Gossip] = _joined(service.gossip() for service in self._all)
        self.commands: Mapping[type, OnCommand] = _joined(service.commands() for service in self._all)
        self.notices: dict[type, list[OnNotice]] = {
            Linked: [self._linked],
            LinkClosed: [self._unlinked],
            MemberGone: [self._member_gone],
        }
        for service in self._all:
            for kind, handle in service.notices().items():
                self.notices.setdefault(kind, []).append(handle)

    def __iter__(self) -> Iterator[Service]:
        return iter(self._all)

    def find(self, kind: type[ServiceT]) -> ServiceT:
        """Return the service of class `kind`. Metrics, checkers and tests use this."""
        return cast(ServiceT, self._by_class[kind])

    def notice(self, body: msgspec.Struct, now: Instant, out: Outbox) -> None:
        """Deliver a notice to every service that handles its type."""
        for handle in self.notices[type(body)]:
            handle(body, now, out)

    def restore(self, kind: RecordKind, body: bytes) -> None:
        """Pass a record from disk to its service. Raises RemoteError if it cannot be decoded."""
        if not any(service.restore(kind, body) for service in self._all):
            raise DecodeError(f"no service handles records of kind {kind}")

    def _linked(self, linked: Linked, now: Instant, out: Outbox) -> None:
        for service in self._all if linked.link.established else ():  # a new block may have removed the member
            service.linked(linked.link, now, out)

    def _unlinked(self, closed: LinkClosed, now: Instant, out: Outbox) -> None:
        for service in self._all if closed.link.established else ():
            service.unlinked(closed.link, now, out)

    def _member_gone(self, gone: MemberGone, now: Instant, out: Outbox) -> None:
        for service in self._all:
            service.unlinked(gone.link, now, out)


def _joined(tables: Iterable[Mapping[Key, Row]]) -> dict[Key, Row]:
    joined: dict[Key, Row] = {}
    for table in tables:
        assert joined.keys().isdisjoint(table), "two services are registered for the same input"
        joined |= table
    return joined
