"""The journal of an apply. It is written before any file changes, so that the apply can be completed or undone.

The user's state directory has one journal per task and directory. A partial apply has its own journal. The format is:

    contents of the files | index in msgpack | length of the index, 8 bytes
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import BinaryIO

import msgspec

from zenmesh.common.manifest import CHUNK, Kind
from zenmesh.common.structs import prepare
from zenmesh.files.borrower import origins
from zenmesh.files.trees.blobs import Blob, Edit, Edits
from zenmesh.files.trees.errors import DirectoryError

KEPT = 10  # journals per directory

_PART = "+"
_Version = tuple[Kind, int | None, int, int]  # kind, mode, offset and size


class Applied(msgspec.Struct, frozen=True, array_like=True):
    """Identifies one apply: the task, and the result that was applied."""

    task: str
    sent: bytes
    result: bytes
    paths: tuple[bytes, ...] = ()  # the applied paths, for a partial apply

    @property
    def work(self) -> str:
        """The ID of the task whose result was applied."""
        return self.task.partition(_PART)[0]

    def part(self, paths: Iterable[bytes]) -> Applied:
        """Return the record for applying only `paths` from this result.

        Such a partial apply can be undone separately.
        """
        return Applied(f"{self.work}{_PART}{os.urandom(8).hex()}", self.sent, self.result, tuple(sorted(paths)))


class _Index(msgspec.Struct, array_like=True):
    applied: Applied
    renames: dict[bytes, bytes]
    edits: dict[bytes, tuple[_Version | None, _Version | None, _Version | None]]


class Journal(Edits):
    """The edits that undo an apply.

    Each edit has three versions of the file:

    - `base`: the version that the apply wrote.
    - `sent`: the version that was on disk just before the apply.
    - `result`: the user's file without any of the task's changes.
    """

    def __init__(self, applied: Applied, edits: dict[bytes, Edit], renames: Mapping[bytes, bytes]) -> None:
        super().__init__(edits, renames)
        self.applied = applied


def file_of(place: Path, task: str) -> Path:
    work, mark, part = task.partition(_PART)
    return _folder(place) / (sha256(work.encode()).hexdigest()[:32] + mark + part)


def applies_of(place: Path, tasks: Iterable[str]) -> list[Applied]:
    """Return a record of each apply of the given tasks that can still be undone, newest first.

    Raises DirectoryError or OSError.
    """
    names, found = tuple(file_of(place, task).name for task in tasks), []
    for file in reversed(files_in(place)):
        if file.name.startswith(names):
            with read(file) as journal:
                found += [journal.applied] if journal else []
    return found


def files_in(place: Path) -> list[Path]:
    """Return a directory's journal files, oldest first."""
    return sorted(_folder(place).glob("[0-9a-f]*"), key=lambda file: file.stat().st_mtime_ns)


def places() -> list[Path]:
    """Return the directories that have journals."""
    links = (folder / "place" for folder in origins.state_directory().glob("applied/*"))
    return [link.readlink() for link in links if link.is_symlink()]


def write(place: Path, journal: Journal) -> None:
    """Store a journal durably, and delete the oldest journals. Raises OSError."""
    folder = _folder(place)
    folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    folder.mkdir(exist_ok=True)
    with suppress(FileExistsError):
        (folder / "place").symlink_to(place)
    temporary = folder / "next"
    try:
        with temporary.open("wb", CHUNK) as file:
            rows = {path: _write_edit(file, edit) for path, edit in journal.edits.items()}
            index = msgspec.msgpack.encode(_Index(journal.applied, dict(journal.renames), rows))
            file.write(index + len(index).to_bytes(8))
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(file_of(place, journal.applied.task))
    finally:
        temporary.unlink(missing_ok=True)
    for old in files_in(place)[:-KEPT]:
        old.unlink()
    origins.remove_old(folder.parent.glob("*/[0-9a-f]*"))
    _remove_empty_folders(folder.parent)


def forget(tasks: Iterable[str]) -> list[str]:
    """Delete the journals of the given tasks in all directories.

    Return a warning for each journal that cannot be deleted.
    """
    names, warnings = tuple(file_of(Path(), task).name for task in tasks), []
    for file in origins.state_directory().glob("applied/*/*"):
        if file.name.startswith(names):
            try:
                file.unlink(missing_ok=True)
            except OSError as error:
                warnings.append(f"failed to delete {file}, which contains files from an apply: {error.strerror}")
    return warnings


@contextmanager
def read(file: Path) -> Iterator[Journal | None]:
    """Open a journal, or yield None if it does not exist.

    The journal remains readable even if its file is replaced in the meantime. Raises DirectoryError or OSError.
    """
    if not os.path.isfile(file):
        yield None
        return
    with file.open("rb", 0) as source:
        handle, end = source.fileno(), os.fstat(source.fileno()).st_size - 8
        try:
            length = min(end, int.from_bytes(os.pread(handle, 8, end)))
            index = msgspec.msgpack.decode(os.pread(handle, length, end - length), type=_Index)
        except (OSError, msgspec.DecodeError) as error:
            raise DirectoryError(f"the journal of an earlier apply is corrupt: delete {file}") from error
        edits = {path: Edit(*(_blob(handle, one) for one in row)) for path, row in index.edits.items()}
        yield Journal(index.applied, edits, index.renames)


def _remove_empty_folders(parent: Path) -> None:
    """Remove the journal folders that have expired and contain no journals, such as those of deleted worktrees."""
    for folder in parent.iterdir():
        with suppress(OSError):
            if os.listdir(folder) == ["place"] and (folder / "place").lstat().st_mtime < time.time() - origins.KEPT_S:
                (folder / "place").unlink()
                folder.rmdir()


def _write_edit(file: BinaryIO, edit: Edit) -> tuple[_Version | None, _Version | None, _Version | None]:
    def version(blob: Blob | None) -> _Version | None:
        if blob is None:
            return None
        offset = file.tell()
        return blob.kind, blob.mode, offset, sum(map(file.write, blob.pieces()))

    written, before = version(edit.base), version(edit.sent)
    return written, before, before if edit.result is edit.sent else version(edit.result)


def _blob(handle: int, version: _Version | None) -> Blob | None:
    if version is None:
        return None
    kind, mode, offset, size = version
    return Blob(kind, size, partial(_pieces, handle, offset, offset + size), mode)


def _pieces(handle: int, start: int, end: int) -> Iterator[bytes]:
    return (os.pread(handle, min(CHUNK, end - at), at) for at in range(start, end, CHUNK))


def _folder(place: Path) -> Path:
    return origins.state_directory() / "applied" / origins.name_of(place).hex()


prepare(_Index)
