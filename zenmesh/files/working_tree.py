"""Reads and changes the files of a person's working tree: all of a change or nothing, and never through a link.

New contents go to a staging directory first, so a full disk changes nothing. Then each file is replaced by one
rename. If a step fails, the earlier ones are undone. After kill -9 each file is old or new, and a rerun finishes.
"""

from __future__ import annotations

import os
import secrets
import stat
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path

from zenmesh._manifest import Kind
from zenmesh.files.blobs import Blob
from zenmesh.files.disk import (
    CREATE,
    READ,
    REPLACED,
    kind_of_file,
    names_in,
    opened,
    parent_of,
    read_pieces,
    remove,
    stamp,
    walk,
    write_pieces,
)
from zenmesh.files.errors import Conflict, DirectoryError
from zenmesh.files.paths import parents


class WorkingTree:
    """The files in `directory`, which is open as `top`."""

    def __init__(self, directory: Path, top: int) -> None:
        self._directory = directory
        self._top = top
        self._blobs: dict[bytes, Blob | None] = {}
        self._stamps: dict[bytes, int] = {}
        self._names: dict[bytes, set[bytes]] = {}

    def get(self, path: bytes) -> Blob | None:
        """Return the file or link at `path`, or None if there is nothing or a directory."""
        if path not in self._blobs:
            try:
                self._blobs[path] = self._read(path) if self._exists(path) else None
            except OSError as error:
                if error.errno not in REPLACED:
                    raise
                self._blobs[path] = None
        return self._blobs[path]

    def below(self, path: bytes) -> list[bytes]:
        """Return all but the directories below `path`."""
        with suppress(OSError), parent_of(self._top, path + b"/") as (inner, _):
            return [found.path for found in walk(inner, path + b"/") if not found.is_directory]
        return []

    def change(self, writes: Mapping[bytes, Blob | None]) -> None:
        """Write these files, and delete those with None. Each was looked at with `get` before."""
        name = f".zenmesh-apply-{secrets.token_hex(4)}"
        os.mkdir(name, 0o700, dir_fd=self._top)
        undo = ExitStack()
        with opened(name.encode(), self._top) as staging:
            try:
                self._change(writes, staging, undo)
            except BaseException:
                try:
                    undo.close()
                except OSError as error:
                    raise DirectoryError(
                        f"applying failed half way ({error}); your old files are in {name}"
                    ) from error
                remove(self._directory / name)
                raise
        remove(self._directory / name)
        for path in (path for path, blob in writes.items() if blob is None):
            with suppress(OSError):  # as git does, remove the directories that have become empty
                for directory in parents(path):
                    if not os.path.samefile(self._directory / os.fsdecode(directory), "."):
                        self._remove_directories([directory])

    def _change(self, writes: Mapping[bytes, Blob | None], staging: int, undo: ExitStack) -> None:
        _stage(staging, b".gitignore", Blob.of(Kind.FILE, b"*\n"))
        for number, blob in enumerate(writes.values()):
            if blob is not None:
                _stage(staging, b"new-%d" % number, blob)
        for path in writes.keys() & self._stamps.keys():
            with parent_of(self._top, path) as (parent, name):
                if stamp(os.lstat(name, dir_fd=parent)) != self._stamps[path]:
                    raise Conflict({path: "it changed just now"})
        # A deletion comes last, so that a renamed file always exists somewhere, unless it is in the way.
        new = {path.lower() for path, blob in writes.items() if blob}
        needed = new | {parent for path in new for parent in parents(path)}

        def turn(path: bytes) -> int:
            in_the_way = path.lower() in needed or not new.isdisjoint(parents(path.lower()))
            return 1 if writes[path] else 0 if in_the_way else 2

        for number, path in sorted(enumerate(writes), key=lambda step: turn(step[1])):
            self._replace(path, staging, b"old-%d" % number, b"new-%d" % number if writes[path] else None, undo)

    def _replace(self, path: bytes, staging: int, old: bytes, new: bytes | None, undo: ExitStack) -> None:
        made: list[bytes] = []
        undo.callback(self._remove_directories, made)
        with parent_of(self._top, path, made) as (parent, name):
            try:
                is_directory = stat.S_ISDIR(os.lstat(name, dir_fd=parent).st_mode)
            except FileNotFoundError:
                pass
            else:
                if not (_has_no_files(parent, name) if is_directory else path in self._stamps):
                    raise Conflict({path: "something else is in its place"})
                undo.callback(self._put_back, path, staging, old)
                if new is None or not _linked(parent, name, staging, old):
                    os.rename(name, old, src_dir_fd=parent, dst_dir_fd=staging)
            if new is not None:
                if path not in self._stamps:
                    undo.callback(self._unlink, path)
                os.rename(new, name, src_dir_fd=staging, dst_dir_fd=parent)

    def _put_back(self, path: bytes, staging: int, old: bytes) -> None:
        with parent_of(self._top, path) as (parent, name), suppress(FileNotFoundError):
            os.rename(old, name, src_dir_fd=staging, dst_dir_fd=parent)

    def _unlink(self, path: bytes) -> None:
        with parent_of(self._top, path) as (parent, name), suppress(FileNotFoundError):
            os.unlink(name, dir_fd=parent)

    def _remove_directories(self, paths: list[bytes]) -> None:
        for path in reversed(paths):
            with parent_of(self._top, path) as (parent, name):
                os.rmdir(name, dir_fd=parent)

    def _exists(self, path: bytes) -> bool:
        """Compare names exactly: on macOS, `lstat` would take the old name of a file renamed by case for the new."""
        for one in reversed((path, *parents(path))):
            above, _, name = one.rpartition(b"/")
            if above not in self._names:
                with parent_of(self._top, one) as (parent, _):
                    self._names[above] = set(names_in(parent))
            if name not in self._names[above]:
                return False
        return True

    def _read(self, path: bytes) -> Blob | None:
        with parent_of(self._top, path) as (parent, name):
            status = os.lstat(name, dir_fd=parent)
            if stat.S_ISDIR(status.st_mode):
                return None
            self._stamps[path] = stamp(status)
            if stat.S_ISLNK(status.st_mode):
                return Blob.of(Kind.LINK, os.readlink(name, dir_fd=parent))
        if not stat.S_ISREG(status.st_mode):
            raise Conflict({path: "it is no regular file"})

        def pieces() -> Iterator[bytes]:
            with parent_of(self._top, path) as (parent, name), opened(name, parent, READ) as handle:
                yield from read_pieces(handle, status.st_size)

        return Blob(kind_of_file(status.st_mode), status.st_size, pieces, status.st_mode & 0o777)


def _stage(staging: int, name: bytes, blob: Blob) -> None:
    """Write a new version. It keeps the user's mode; the agent decides only whether it can be executed."""
    if blob.kind is Kind.LINK:
        os.symlink(blob.read(), name, dir_fd=staging)
        return
    with opened(name, staging, CREATE, 0o777 if blob.kind is Kind.PROGRAM else 0o666) as handle:
        write_pieces(handle, blob.pieces())
        if (mode := blob.mode) is not None:
            if kind_of_file(mode) is not blob.kind:
                mode = mode | (mode & 0o444) >> 2 if blob.kind is Kind.PROGRAM else mode & 0o666
            os.fchmod(handle, mode)
            os.fsync(handle)  # it may hold the only copy of her edits


def _has_no_files(parent: int, name: bytes) -> bool:
    with opened(name, parent) as inner:
        return all(found.inner is not None for found in walk(inner))


def _linked(parent: int, name: bytes, staging: int, old: bytes) -> bool:
    """Keep the old file under a second name. Directories and some file systems do not allow that."""
    try:
        os.link(name, old, src_dir_fd=parent, dst_dir_fd=staging, follow_symlinks=False)
    except OSError:
        return False
    return True
