"""The interface between a voter and its copy of the archive of finished shared tasks.

The archive's *position* is the index of the last log entry that it includes. Each `UpdateSharedArchive` is atomic,
and is answered by one `SharedArchiveUpdated`. Only one may be in progress at a time.
"""

from __future__ import annotations

from typing import Protocol

from msgspec import Struct

from lending.protocol.effects.archive_io import ArchiveWritten, TaskArchive, WriteArchive


class CopiedPage(Struct, frozen=True, kw_only=True):
    """A page of another voter's archive. The last page replaces this archive with the complete copy."""

    number: int  # page 0 discards any incomplete copy, and does nothing else if it is empty and not the last
    data: bytes
    is_last: bool


class UpdateSharedArchive(Struct, frozen=True, kw_only=True):
    """Advance the archive to `position` by applying `write`, or store a page of a copy that is at that position.

    Tasks from another federation are deleted first.
    """

    federation: bytes
    position: int
    write: WriteArchive | None = None
    page: CopiedPage | None = None


class SharedArchiveUpdated(Struct, frozen=True, kw_only=True):
    """The response to `UpdateSharedArchive`."""

    written: ArchiveWritten
    is_erasure_due: bool = False  # the files still contain removed tasks, which a later update must erase


class CheckSharedArchive(Struct, frozen=True, kw_only=True):
    """Verify the whole archive, and set or clear its `damage`. Updates continue in the meantime."""


class SharedArchiveChecked(Struct, frozen=True, kw_only=True):
    """The response to `CheckSharedArchive`."""


class ArchiveExport(Protocol):
    """A consistent copy of an archive, which later writes do not affect."""

    position: int

    def read(self, size: int) -> bytes:
        """Return the next `size` bytes, or fewer at the end. Raises StoreError."""
        ...

    def close(self) -> None: ...


class SharedTaskArchive(TaskArchive, Protocol):
    """Read access to the archive of shared tasks. Every method may raise StoreError.

    A read that depends on a damaged part of the archive raises CorruptLog. It never returns less than was stored.
    """

    damage: str  # what a read, an update or a check has found, until a copy replaces the archive
    failed_reads: int  # the number of reads that have raised CorruptLog

    def position(self, federation: bytes) -> int:
        """Return the archive's position, or 0 if it is empty or belongs to another federation."""
        ...

    def newest_ms(self) -> int:
        """Return the time of the newest task or effect, or 0 if there is none."""
        ...

    def export(self, federation: bytes) -> ArchiveExport: ...
