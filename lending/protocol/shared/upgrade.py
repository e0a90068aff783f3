"""Records that no older voter can lead any more, so that shared tasks may depend on what 0.9 does not understand.

The shared log enforces that (`mesh/protocol/shared_log/replica.py`). The record is needed because a later leader may
be unable to confirm it again, for example while the other upgraded voter is down.
"""

from __future__ import annotations

from collections.abc import Iterable

from mesh.protocol.core.service import Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.service import SharedLog
from wire.time import Instant


class FleetUpgrade(Service):
    """Its record is in every snapshot."""

    def __init__(self, log: SharedLog) -> None:
        self._log = log
        self._is_recorded = False

    def older_voters(self) -> str:
        """Name the voters to upgrade, or return "" if no older voter can lead."""
        if self._is_recorded or self._log.excludes_older:
            return ""
        names = self._log.older_voters()
        return f"the voter{'s' * (len(names) != 1)} {', '.join(names)}".rstrip()

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        self._is_recorded |= kind is RecordKind.FLEET_UPGRADED
        return kind is RecordKind.FLEET_UPGRADED

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.FLEET_UPGRADED, b"")] if self._is_recorded else []

    def end_step(self, now: Instant, out: Outbox) -> None:
        if not self._is_recorded and self._log.excludes_older:
            self._is_recorded = True
            out.persist(RecordKind.FLEET_UPGRADED, b"")
