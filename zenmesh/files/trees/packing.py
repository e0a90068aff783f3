"""Reads directories from the disk into a chunk store."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from msgspec.structs import replace

from zenmesh.common.manifest import GIB, MAX_FILE, Entry, Kind
from zenmesh.files.trees.disk import READ, REPLACED, UNREADABLE, Found, kind_of_file, opened, read_pieces, walk
from zenmesh.files.trees.errors import Report, Tell, as_directory_error, left_out
from zenmesh.files.trees.packer import Packer
from zenmesh.files.trees.paths import inner_target
from zenmesh.files.trees.store import Caps, Chunks

_LATEST = (1 << 63) - 1


class Reader:
    """Passes the entries from a walk under `top` to a packer, and reports those that cannot be sent."""

    def __init__(self, top: Path, packer: Packer, report: Report) -> None:
        self._top = os.fsencode(os.path.realpath(top))
        self._packer = packer
        self._report = report

    def read(self, found: Found) -> None:
        """Pack one file, link or directory (without its contents)."""
        mode = found.status.st_mode
        try:
            if found.problem:
                self._report(found.path, left_out(found.problem))
            elif stat.S_ISREG(mode):
                self._read_file(found)
            elif stat.S_ISDIR(mode):
                self._add(entry_of(found.path, Kind.DIRECTORY, found.status))
            elif stat.S_ISLNK(mode):
                exact = os.readlink(found.name, dir_fd=found.parent)
                inner = inner_target(self._top, found.path, exact)
                link = entry_of(found.path, Kind.LINK, found.status)
                self._add(replace(link, content=inner, target=b"" if exact == inner else exact))
            elif stat.S_ISSOCK(mode) or stat.S_ISFIFO(mode):
                self._report(found.path, left_out("is a socket or a named pipe"))
            else:
                self._report(found.path, left_out("is a device"))
        except PermissionError:
            self._report(found.path, left_out(UNREADABLE))
        except OSError as error:
            if error.errno not in REPLACED:
                raise

    def _read_file(self, found: Found) -> None:
        handle = os.open(found.name, READ, dir_fd=found.parent)
        try:
            status = os.fstat(handle)
            if status.st_size > MAX_FILE:
                self._report(found.path, left_out(f"is larger than {MAX_FILE // GIB} GiB"))
            elif stat.S_ISREG(status.st_mode):
                entry = entry_of(found.path, kind_of_file(status.st_mode), status, status.st_size)
                self._add(entry, read_pieces(handle, status.st_size))
        finally:
            os.close(handle)

    def _add(self, entry: Entry, pieces: Iterable[bytes] | None = None) -> None:
        self._packer.add(entry, pieces)


class RelocatingReader(Reader):
    """Converts absolute symlinks that point into the directory to relative ones, so that they work in the copy."""

    def _add(self, entry: Entry, pieces: Iterable[bytes] | None = None) -> None:
        absolute = entry.content and entry.target.startswith(b"/")
        self._packer.add(replace(entry, target=b"") if absolute else entry, pieces)


def entry_of(path: bytes, kind: Kind, status: os.stat_result, size: int = 0) -> Entry:
    """Return a manifest entry for `path`, with the mode and modification time taken from `status`."""
    return Entry(path, kind, size, 0, b"", status.st_mode & 0o777, min(max(status.st_mtime_ns, 0), _LATEST))


def snapshot(
    source: Path | Mapping[str, Path],
    store: Chunks,
    tell: Tell,
    caps: Caps | None = None,
    without: Callable[[bytes], bool] = lambda path: False,
) -> bytes:
    """Store a directory with its exact modes, timestamps and symlinks, and return the root. Raises DirectoryError.

    `source` is either a directory or a mapping from names to paths. For a directory, the `without` callback selects
    paths to skip. For a mapping, each path that exists is stored under its name in one new directory.
    """
    packer = Packer(store, caps)
    with Report(tell) as report, as_directory_error(source if isinstance(source, Path) else "the agent's files"):
        if isinstance(source, Path):
            _read_all(source, Reader(source, packer, report), without=without)
        else:
            for name, path in sorted(source.items()):
                if os.path.lexists(path):
                    _read_as(os.fsencode(name), path, Reader(path.parent, packer, report))
        return packer.finish()


def _read_as(name: bytes, path: Path, reader: Reader) -> None:
    with opened(path.parent) as parent:
        found = Found(name, parent, os.fsencode(path.name), os.lstat(path))
        reader.read(found)
    if found.is_directory:
        _read_all(path, reader, name + b"/")


def _read_all(
    directory: Path, reader: Reader, prefix: bytes = b"", without: Callable[[bytes], bool] = lambda path: False
) -> None:
    with opened(directory) as top:
        for found in walk(top, prefix):
            found.enter = not without(found.path)
            if found.enter:
                reader.read(found)
