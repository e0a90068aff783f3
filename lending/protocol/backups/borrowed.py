"""Combines the journal records of all borrower services for replication to backups.

Replication does not depend on any particular service, so the records of a newly added service are included
automatically.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cached_property

from lending.protocol.backups.messages import Record
from lending.protocol.borrower.records.store import TaskStore
from mesh.protocol.core.service import Service
from mesh.protocol.effects import Persist, RecordKind, SaveFile
from mesh.protocol.outbox import Outbox
from wire.errors import RemoteError
from wire.time import Instant


class BorrowedWork:
    """Exports the records of the borrower's services, and imports those of another node."""

    def __init__(self, services: Sequence[Service], store: TaskStore) -> None:
        self.services = services
        self.store = store

    @cached_property
    def kinds(self) -> dict[int, Service]:
        """Map each record kind to the service that owns it."""
        return {kind: service for service in self.services for kind in RecordKind if _reads(service, kind)}

    def snapshot(self) -> list[Record]:
        records = [record for service in self.services for record in service.records()]
        effects = [one for task in self.store.in_memory() for one in self.store.archived_effects(task)]
        return [(int(kind), body) for kind, body in (*effects, *records)]

    def written(self, out: Outbox) -> list[Record]:
        """Return the records that the borrower's services have written during the current step."""
        written: list[Record] = []
        for effect in out.effects:
            if type(effect) is Persist and effect.kind in self.kinds:
                written.append((int(effect.kind), effect.body))
            elif type(effect) is SaveFile:
                saved = (service for service in self.services if service.name == effect.name)
                written += [(int(kind), body) for service in saved for kind, body in service.records()]
        return written

    def inherit(self, records: Iterable[Record], now: Instant, out: Outbox) -> None:
        """Adopt another node's records. The caller must then call `begin` on the services, as at startup."""
        self.store.commit(now, out)
        for kind, body in records:
            with suppress(RemoteError):
                if (service := self.kinds.get(kind)) is None or not service.restore(RecordKind(kind), body):
                    continue
                if service.is_journaled:
                    out.persist(RecordKind(kind), body)
                else:
                    service.save_snapshot(out)


def _reads(service: Service, kind: RecordKind) -> bool:
    """Return True if `service` handles journal records of this kind.

    To find out, the service is asked to restore an empty record. An empty record is never valid, so a service that
    handles the kind raises RemoteError.
    """
    try:
        return service.restore(kind, b"")
    except RemoteError:
        return True
