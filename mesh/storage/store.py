"""A node's durable state: a journal of records and named snapshots, in one directory.

    journal-00000007.log   the segment in use (see `journal`); records become durable in order
    <name>.snap            a sealed file (see `files`): state that the journal no longer holds
    <name>.cache           a sealed file that can be lost without harm to safety (the peer book)
    watermark              how much of the journal is known to be durable (see `watermark`)
    *.damaged              corrupt files, kept for inspection
    in-use                 empty: a process has written here, and has not closed cleanly with all data synced

    store, recovered = Store.open(directory)
    store.append([Record(1, b"...")])          # durable on return: one write, one fsync
    store.compact({"owner": b"..."})           # snapshots that cover every record so far; starts a new journal
    store.close(b"what I signed last")         # the clean-shutdown marker

The process may be killed or lose power at any time. `compact` writes the snapshots, then the new segment, and then
removes the old segment. A crash in between leaves records that a snapshot already covers, so records must be
idempotent. A failed write **poisons** the store: every later call raises, and the node must stop. It is unknown what
a failed fsync lost, and a retry may falsely succeed, because the kernel discards the error along with the page.

**Readable data may not be durable.** After a failed sync, the kernel marks the affected pages as written. The next
process can read them, append and sync without an error, yet a power failure still loses them. The same applies to a
file name if the process is killed between the rename and the directory sync. If `in-use` exists, the store therefore
rewrites the journal and the snapshots when it opens. The `in-use` marker itself need not be durable, because after a
reboot all readable data is on the disk.

**Doubt.** After a torn write or corruption, this node may have lost something that it signed. Repairing the journal
would hide this loss from the next start, so the store writes a record of the possible loss, called the doubt. Until
`settle` is called, every `open` sets `Recovered.cut`, and no shutdown counts as clean. The node calls `settle` once
other nodes have confirmed that nothing is missing.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from pathlib import Path

from mesh.storage.files import (
    POSIX,
    Damage,
    FileSystem,
    disk_errors,
    file_name,
    name_of,
    remove_temporaries,
    replace_file,
    seal,
    unseal,
)
from mesh.storage.journal import Record, Scan, Segment, is_segment, scan, segment_name, segment_number
from mesh.storage.scrub import SealedTarget, SegmentTarget, scrub
from mesh.storage.watermark import Watermark, find_lost_tail
from wire.errors import StoreError

__all__ = ["Damage", "Record", "Recovered", "Store", "read_store"]

SNAPSHOT = ".snap"
CACHE = ".cache"
DAMAGED = ".damaged"
IN_USE = "in-use"
FIRST_OWN_KIND = 0xF0  # kinds from this value up are reserved for the store


class Doubt(IntEnum):
    """Describes how much of the data that this node signed may have been lost.

    The numeric values are stored on disk, so they must never be reused.
    """

    NONE = 0
    TAIL = 1  # the last write was torn: it was never sent, unless the cause is bit rot
    DAMAGE = 2  # more than the last write may be lost


class _Mark(IntEnum):
    """The kinds of the store's internal records. The values are stored on disk, and never reused."""

    OPEN = 0xF0  # a process began to write: an earlier CLEAN no longer counts
    CLEAN = 0xF1  # a clean shutdown; the caller supplies the body
    DOUBT = 0xF2  # something may have been lost; the body is a `Doubt`
    SETTLED = 0xF3  # nothing was lost, or it is recovered
    MANIFEST = 0xF4  # the snapshots that exist, as escaped names separated by newlines


@dataclass(slots=True, kw_only=True)
class Recovered:
    """The data and recovery status that `Store.open` returns.

    - `clean`: the last process shut down cleanly, and no data is suspected to be lost.
    - `cut`: the last write was torn, or a possible data loss from an earlier run is still unresolved.
    - `damage`: the corruption that was found while opening the store, starting with the journal.
    - `doubt`: how much of the data that this node signed may have been lost. It reflects a torn write, an unresolved
      earlier loss, and damage to any file other than a cache.
    """

    records: list[Record] = field(default_factory=list)
    snapshots: dict[str, bytes] = field(default_factory=dict)
    clean: bool = False
    clean_body: bytes | None = None
    cut: bool = False
    torn: bool = False  # cut, but no durable data is missing
    damage: list[Damage] = field(default_factory=list)
    doubt: Doubt = Doubt.NONE

    @property
    def damaged(self) -> bool:
        """Whether corruption may have destroyed more data than just the last write."""
        return self.doubt is Doubt.DAMAGE


class Store:
    """The journal and snapshots in one directory. All methods block, and only `scrub` may run concurrently."""

    def __init__(
        self, directory: Path, fs: FileSystem, segment: Segment, number: int, doubt: Doubt, torn: bool
    ) -> None:
        self._directory = directory
        self._fs = fs
        self._segment = segment
        self._number = number
        self._doubt, self._torn = doubt, torn
        self._failure: str | None = None
        self._is_closed = False
        self._watermark = Watermark(directory, fs)

    @classmethod
    def create(cls, directory: Path, fs: FileSystem = POSIX) -> None:
        """Create an empty store. If its journal is later missing, the store is considered damaged."""
        store, _ = cls.open(directory, fs)
        store.close(None)

    @classmethod
    def open(cls, directory: Path, fs: FileSystem = POSIX, *, expected: bool = False) -> tuple[Store, Recovered]:
        """Open the store: read all files, repair what can be repaired, and return the store and the recovered data.

        A missing journal counts as damage if `expected` is set or snapshots exist. Otherwise the store is new.

        Raises:
            StoreError: the directory cannot be read or written.
        """
        with disk_errors(directory):
            fs.make_directory(directory)
            fs.sync_directory(directory.parent)
            remove_temporaries(directory, fs)
            names = fs.names(directory)
            volatile = IN_USE in names
            fs.close(fs.open_new(directory / IN_USE))
            recovered = Recovered()
            bad_files = _load_files(directory, names, fs, recovered)
            numbers = sorted(map(segment_number, filter(is_segment, names)))
            number = numbers[-1] if numbers else 1
            path = directory / segment_name(number)
            raw = fs.read(path) if numbers else b""
        found = scan(raw, str(path)) if numbers else Scan()
        if not numbers and (expected or recovered.snapshots or recovered.damage):
            found.damage.append(Damage(str(path), 0, "the journal is missing"))
        found.damage += find_lost_tail(path, found, fs)
        _interpret(directory, found, recovered)
        if volatile:
            _rewrite_snapshots(directory, names, fs, recovered.snapshots)
        mark = _doubt_mark(recovered.doubt, recovered.torn)
        segment = _repaired(path, fs, raw, found, mark, volatile)
        with disk_errors(directory):
            for bad in bad_files:
                fs.rename(bad, bad.with_name(bad.name + DAMAGED))
            for older in numbers[:-1]:
                fs.remove(directory / segment_name(older))
        store = cls(directory, fs, segment, number, recovered.doubt, recovered.torn)
        if recovered.records:
            store._set_watermark()
        return store, recovered

    @property
    def journal_bytes(self) -> int:
        return self._segment.extent[0]

    @property
    def doubt(self) -> Doubt:
        """How much of this node's signed data may have been lost. `settle()` resets this to NONE."""
        return self._doubt

    def append(self, records: Sequence[Record]) -> None:
        """Make `records` durable, in order, with one write and one fsync.

        Raises:
            StoreError: this write or an earlier one failed, so the store is unusable. If the disk is full, the error
                is the subclass `DiskFull`.
        """
        assert all(0 <= record.kind < FIRST_OWN_KIND for record in records), (
            "this record kind is reserved for the store"
        )
        with self._guarded():
            self._segment.append(records)
        self._set_watermark()

    def save_file(self, name: str, data: bytes, durable: bool = True) -> None:
        """Atomically replace the checksummed file `name`. Raises StoreError if this write or an earlier one has
        failed.

        If `durable` is False, the file is a cache: a power failure may bring back its old content, and damage to it
        does not count as data loss (see `doubt`).
        """
        path = self._directory / file_name(name, SNAPSHOT if durable else CACHE)
        with self._guarded(), disk_errors(path):
            replace_file(path, seal(name, data), self._fs, settle=durable)

    def compact(self, snapshots: Mapping[str, bytes]) -> None:
        """Save `snapshots`, and start a new, empty journal. Raises StoreError if this write or an earlier one has
        failed.

        The new snapshots and the existing ones together must cover every record in the old journal.
        """
        with self._guarded(), disk_errors(self._directory):
            for name, data in snapshots.items():
                path = self._directory / file_name(name, SNAPSHOT)
                replace_file(path, seal(name, data), self._fs, settle=False)
            self._fs.sync_directory(self._directory)
            marks = [Record(_Mark.OPEN, b""), *_doubt_mark(self._doubt, self._torn), self._manifest()]
            old, new = self._segment, self._directory / segment_name(self._number + 1)
            self._segment = Segment.create(new, self._fs, marks)
            self._number += 1
            old.close()
            self._fs.remove(old.path)

    def settle(self) -> None:
        """Clear `doubt`, the record of a possible data loss. Raises StoreError if an earlier write has failed.

        Call this once other nodes have confirmed that this store contains everything that this node has signed.
        """
        if self._doubt:
            with self._guarded(), disk_errors(self._directory):
                self._segment.append([Record(_Mark.SETTLED, b""), self._manifest()])
                self._doubt = Doubt.NONE

    def close(self, clean_body: bytes | None) -> None:
        """Write the clean-shutdown marker, unless `clean_body` is None, and close the files.

        Raises:
            StoreError: a write has failed, so the marker was not written.
        """
        try:
            if clean_body is not None:
                with self._guarded():
                    self._segment.append([Record(_Mark.CLEAN, clean_body)])
            if self._failure is None:
                with disk_errors(self._directory):
                    self._fs.remove(self._directory / IN_USE)
        finally:
            if not self._is_closed:
                self._segment.close()
                self._watermark.close()
                self._failure, self._is_closed = "the store is closed", True

    def scrub(self) -> Iterator[Damage | None]:
        """Return an iterator that checks all files (see `mesh.storage.scrub`). It may run in another thread."""
        segment = self._segment
        targets: list[SealedTarget | SegmentTarget] = [SegmentTarget(segment.path, *segment.extent)]
        with disk_errors(self._directory):
            names = self._fs.names(self._directory)
        targets += [SealedTarget(self._directory / file, name_of(file, suffix)) for file, suffix in _sealed(names)]
        return scrub(targets, self._fs)

    def _set_watermark(self) -> None:
        self._watermark.set(self._segment.salt, self.journal_bytes)

    def _manifest(self) -> Record:
        names = [file for file in self._fs.names(self._directory) if file.endswith(SNAPSHOT)]
        return Record(_Mark.MANIFEST, "\n".join(names).encode())

    @contextlib.contextmanager
    def _guarded(self) -> Iterator[None]:
        if self._failure is not None:
            raise StoreError(self._directory, self._failure)
        self._failure = "a write was interrupted"
        try:
            yield
        except StoreError as error:
            self._failure = f"an earlier write failed ({error.detail})"
            raise
        self._failure = None


_TORN = bytes([Doubt.TAIL, 1])  # the body of a DOUBT record for a write that was never durable, so never sent


def read_store(directory: Path, fs: FileSystem = POSIX) -> Recovered:
    """Return what `Store.open` would recover, without changing any file. Raises StoreError."""
    recovered = Recovered()
    with disk_errors(directory):
        names = fs.names(directory)
        _load_files(directory, names, fs, recovered)
        if segments := sorted(filter(is_segment, names), key=segment_number):
            path = directory / segments[-1]
            found = scan(fs.read(path), str(path))
            found.damage += find_lost_tail(path, found, fs)
            _interpret(directory, found, recovered)
    return recovered


def _load_files(directory: Path, names: Sequence[str], fs: FileSystem, recovered: Recovered) -> list[Path]:
    """Read every sealed file into `recovered`. Return the paths of the damaged files."""
    bad = []
    for file, suffix in _sealed(names):
        path, name = directory / file, name_of(file, suffix)
        try:
            recovered.snapshots[name] = unseal(name, fs.read(path))
        except ValueError as error:
            bad.append(path)
            recovered.damage.append(Damage(str(path), 0, str(error)))
            if suffix == SNAPSHOT:
                recovered.doubt = Doubt.DAMAGE
    return bad


def _interpret(directory: Path, found: Scan, recovered: Recovered) -> None:
    """Populate `recovered` from a scanned segment, separating the caller's records from the store's own marks."""
    earlier_doubt, manifest, torn = Doubt.NONE, "", not found.cut or found.torn
    for record in found.records:
        match record.kind:
            case _Mark.DOUBT:
                tail = record.body[:1] == bytes([Doubt.TAIL])
                earlier_doubt = max(earlier_doubt, Doubt.TAIL if tail else Doubt.DAMAGE)
                torn = torn and record.body == _TORN
            case _Mark.SETTLED:
                earlier_doubt, torn = Doubt.NONE, not found.cut or found.torn
            case _Mark.MANIFEST:
                manifest = record.body.decode()
            case _Mark.OPEN | _Mark.CLEAN:
                pass
            case _:
                recovered.records.append(record)
    last = found.records[-1] if found.records else None
    if last is not None and last.kind == _Mark.CLEAN and not found.cut:
        recovered.clean_body = last.body
        recovered.clean = not earlier_doubt
    known = {os.path.basename(damage.path) for damage in recovered.damage}
    for file in filter(None, manifest.split("\n")):
        if file not in known and name_of(file, SNAPSHOT) not in recovered.snapshots:
            found.damage.append(Damage(str(directory / file), 0, "this snapshot is missing"))
    new_doubt = Doubt.DAMAGE if found.damage else Doubt.TAIL if found.cut else Doubt.NONE
    recovered.doubt = max(recovered.doubt, earlier_doubt, new_doubt)
    recovered.cut = found.cut or bool(earlier_doubt)
    recovered.torn = torn and recovered.doubt is Doubt.TAIL
    recovered.damage = found.damage + recovered.damage


def _rewrite_snapshots(directory: Path, names: Sequence[str], fs: FileSystem, good: Mapping[str, bytes]) -> None:
    """Rewrite the undamaged snapshots, to ensure that their content is on disk.

    This does not sync the directory. That happens afterwards, when the journal segment is rewritten.
    """
    for file, suffix in _sealed(names):
        name = name_of(file, suffix)
        if suffix == SNAPSHOT and name in good:
            with disk_errors(directory / file):
                replace_file(directory / file, seal(name, good[name]), fs, settle=False)


def _repaired(
    path: Path, fs: FileSystem, raw: bytes, found: Scan, doubt_mark: list[Record], volatile: bool
) -> Segment:
    """Open the journal segment at `path` for appending, after removing its corrupt parts.

    An OPEN record is appended, along with any records in `doubt_mark`, which note a possible data loss. The whole
    file is rewritten if it has corrupt parts or if `volatile` is true. `volatile` means that the file's content may
    not be durable yet.
    """
    marks = [*doubt_mark, Record(_Mark.OPEN, b"")]
    damaged = any(damage.path == str(path) for damage in found.damage)
    if raw and not damaged and not found.cut and not volatile:
        segment = Segment(path, fs, raw, found.salt, found.sequence)
        segment.append(marks)
        return segment
    if raw and damaged:
        with disk_errors(path):
            replace_file(path.with_name(path.name + DAMAGED), [raw], fs)
    return Segment.create(path, fs, found.records + marks)


def _doubt_mark(doubt: Doubt, torn: bool) -> list[Record]:
    return [Record(_Mark.DOUBT, _TORN if torn else bytes([doubt]))] if doubt else []


def _sealed(names: Sequence[str]) -> list[tuple[str, str]]:
    """Return a (name, suffix) pair for each file in `names` that is a snapshot or a cache file."""
    return [(name, suffix) for name in names for suffix in (SNAPSHOT, CACHE) if name.endswith(suffix)]
