"""Describes the shared tasks in a home, imports them into a recovered federation, or saves them."""

from __future__ import annotations

import json
from contextlib import closing, suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path

import msgspec

from bootstrap.home.home import Home
from bootstrap.identity.founding import genesis_of
from lending.protocol.shared.stored_log import SharedSummary, align_log, imported_log, newest_tasks, summarize_tasks
from lending.storage.shared_archive import SharedArchive
from mesh.protocol.effects import RecordKind
from mesh.protocol.members.fleet.messages import ImportedLog
from mesh.protocol.node.assembly import Recovered, load_shared_log, recovered_of
from mesh.storage.files import POSIX, replace_file
from mesh.storage.store import read_store
from wire import cbor
from wire.errors import CorruptLog, RemoteError, ZenmeshError
from wire.ids import PeerId
from wire.types import MIB
from zenmesh.results import SharedSalvage

_MAX_LISTED = 100_000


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
    """Transfer the finished tasks from the federation `old` to `new`. Return the new store's records, and a report.

    This is idempotent. Raises StoreError.
    """
    log, position = load_shared_log(found), _check_archive(archive, old)
    if not (log.last or position):
        return [_record_of(ImportedLog(old))], None
    if archive.damage and (not position or (not log.base and position <= log.last)):
        archive.set_aside()  # it has nothing that the log cannot rebuild
        position = 0
    is_intact = log.base <= position <= log.last and not (found.damaged or archive.damage)
    end = log.term_at(log.last), log.last
    log, is_complete = align_log(log, archive, position), salvage["complete"] and is_intact
    summary = summarize_tasks(log, archive, old)
    archive.transfer(old, new, max(position, log.base))
    report = SharedImport(**asdict(summary), complete=is_complete, read=salvage["read"], missing=salvage["missing"])
    # Without the finished tasks, even an older copy has keys that the import lacks.
    imported = ImportedLog(old) if summary.finished is None else ImportedLog(old, *end, is_complete)
    return [*imported_log(log, me, is_complete=is_complete), _record_of(imported)], report


def _record_of(imported: ImportedLog) -> tuple[RecordKind, bytes]:
    return RecordKind.IMPORTED_LOG, cbor.encode_struct(imported)


def save_shared_tasks(home: Home, found: Recovered, federation: bytes, directory: Path) -> None:
    """Copy a stopped node's shared tasks, if it has any, to `directory`, and list them in `tasks.json` there.

    This is idempotent. Raises OSError or StoreError.
    """
    log, tasks = load_shared_log(found), []
    with closing(SharedArchive.open(home.shared_archive)) as archive:
        position = _check_archive(archive, federation)
        if not (log.last or position):
            return
        with suppress(RemoteError, msgspec.DecodeError):  # the files of a damaged copy are still saved
            tasks = newest_tasks(log, archive if position else None, _MAX_LISTED)
    directory.mkdir(mode=0o700, exist_ok=True)
    POSIX.sync_directory(directory.parent)
    for file in (home.shared_archive, Path(f"{home.shared_archive}-wal")):
        if position and file.exists():
            with file.open("rb") as source:
                replace_file(directory / file.name, iter(partial(source.read, MIB), b""))
    replace_file(directory / "log.cbor", [body for _, body in log.records()])
    fields = "id", "key", "type", "state", "submitted_ms", "ended_ms"
    rows = [{name: getattr(task, name) for name in fields} for task in tasks]
    replace_file(directory / "tasks.json", [json.dumps(rows, indent=1).encode()])


def _check_archive(archive: SharedArchive, federation: bytes) -> int:
    """Set the archive's `damage`, and return its position, or 0 if that is unreadable. Raises StoreError."""
    with suppress(CorruptLog):
        if position := archive.position(federation):
            archive.check()
        return position
    return 0
