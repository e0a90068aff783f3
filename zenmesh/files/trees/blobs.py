"""Represents versions of a file uniformly, whether their contents are in the chunk store, on disk or in memory."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from hashlib import sha256

from zenmesh.common.manifest import SMALL, Entry, Kind
from zenmesh.files.trees.store import Contents


@dataclass(frozen=True, eq=False)
class Blob:
    """One version of a file or symlink, with contents that are read on demand."""

    kind: Kind
    size: int
    pieces: Callable[[], Iterable[bytes]]
    mode: int | None = None  # the permissions of the user's own file

    @staticmethod
    def of(kind: Kind, data: bytes, mode: int | None = None) -> Blob:
        return Blob(kind, len(data), lambda: [data], mode)

    @staticmethod
    def stored(entry: Entry | None, contents: Contents) -> Blob | None:
        """Return the blob for an entry, or None if it is not a file or symlink."""
        if entry is None or entry.kind in (Kind.DIRECTORY, Kind.DELETED):
            return None
        if entry.kind is Kind.LINK:
            return Blob.of(entry.kind, entry.target or entry.content)
        return Blob(entry.kind, entry.size, lambda: contents.of(entry))

    @cached_property
    def digest(self) -> bytes:
        digest = sha256()
        for piece in self.pieces():
            digest.update(piece)
        return digest.digest()

    def read(self) -> bytes:
        return b"".join(self.pieces())

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Blob):
            return NotImplemented
        if self is other:
            return True
        if self.size != other.size or self.kind is not other.kind:
            return False
        return self.read() == other.read() if self.size < SMALL else self.digest == other.digest


@dataclass(frozen=True, slots=True)
class Edit:
    """The versions of one file before and after an agent's work.

    A version is None if the file does not exist at that point.
    """

    base: Blob | None  # the version in the sender's directory at the time of sending
    sent: Blob | None  # differs from `base` where an earlier turn was not applied
    result: Blob | None


class Edits:
    """A set of edits, keyed by path."""

    def __init__(self, edits: dict[bytes, Edit], renames: Mapping[bytes, bytes] | None = None) -> None:
        self.edits = edits
        self._renames = renames or {}

    @property
    def renames(self) -> Mapping[bytes, bytes]:
        """A mapping from each renamed file's new path to its old path."""
        return self._renames
