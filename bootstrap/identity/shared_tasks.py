"""Describes the shared tasks in a stopped node's home, and imports them into a recovered federation."""

from __future__ import annotations

from contextlib import closing, suppress
from dataclasses import asdict, dataclass, replace

import msgspec

from bootstrap.home.home import Home
from bootstrap.identity.founding import genesis_of
from lending.protocol.shared.stored_log import SharedSummary, align_log, imported_log, summarize_tasks
from lending.storage.shared_archive import SharedArchive
from mesh.protocol.effects import RecordKind
from mesh.protocol.node.assembly import Recovered, load_shared_log, recovered_of
from mesh.storage.store import read_store
from wire.errors import CorruptLog, RemoteError, ZenmeshError
from wire.ids import PeerId
from zenmesh.results import SharedSalvage


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedImport(SharedSummary):
    """The shared tasks that a recovered federation starts with. See `SharedSalvage` for the other fields."""

    complete: bool
    read: list[str]
    missing: list[str]


def describe_shared_tasks(home: Home) -> SharedSummary | None:
    """Return a summary of the home's shared tasks, or None if it has no readable log of them."""
    with suppress(ZenmeshError, RemoteError, msgspec.DecodeError):  # a damaged home can still be exported
        log, genesis = load_shared_log(recovered_of(read_store(home.state))), genesis_of(home)
        if genesis is not None:
            with closing(SharedArchive(home.shared_archive)) as archive:
                log = align_log(log, archive, _check_archive(archive, genesis.federation_id))
                if log.last:
                    summary = summarize_tasks(log, archive, genesis.federation_id)
                    return replace(summary, finished=None) if archive.damage else summary
    return None


def import_shared_tasks(
    archive: SharedArchive, found: Recovered, me: PeerId, old: bytes, new: bytes, salvage: SharedSalvage
) -> tuple[list[tuple[RecordKind, bytes]], SharedImport | None]:
    """Transfer the finished tasks from the federation `old` to `new`. Return the new log's records, and a report.

    This is idempotent. Raises StoreError.
    """
    log, position = load_shared_log(found), _check_archive(archive, old)
    if not (log.last or position):
        return [], None
    if archive.damage and (not position or (not log.base and position <= log.last)):
        archive.set_aside()  # it has nothing that the log cannot rebuild
        position = 0
    is_intact = log.base <= position <= log.last and not (found.damaged or archive.damage)
    log, is_complete = align_log(log, archive, position), salvage["complete"] and is_intact
    summary = summarize_tasks(log, archive, old)
    archive.transfer(old, new, max(position, log.base))
    report = SharedImport(**asdict(summary), complete=is_complete, read=salvage["read"], missing=salvage["missing"])
    return imported_log(log, me, is_complete=is_complete), report


def _check_archive(archive: SharedArchive, federation: bytes) -> int:
    """Set the archive's `damage`, and return its position, or 0 if that is unreadable. Raises StoreError."""
    with suppress(CorruptLog):
        if position := archive.position(federation):
            archive.check()
        return position
    return 0
