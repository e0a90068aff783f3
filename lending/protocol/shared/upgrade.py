"""Writes the FLEET_UPGRADED record for 0.11.

Without it, a 0.11 leader may refuse histories, large steps and several options until it has heard from enough voters.
"""

from __future__ import annotations

from collections.abc import Iterable

from mesh.protocol.core.service import Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from wire.time import Instant


class FleetUpgrade(Service):
    """Its record is in every snapshot."""

    def __init__(self) -> None:
        self._is_recorded = False

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        self._is_recorded |= kind is RecordKind.FLEET_UPGRADED
        return kind is RecordKind.FLEET_UPGRADED

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.FLEET_UPGRADED, b"")] if self._is_recorded else []

    def end_step(self, now: Instant, out: Outbox) -> None:
        if not self._is_recorded:
            self._is_recorded = True
            out.persist(RecordKind.FLEET_UPGRADED, b"")
