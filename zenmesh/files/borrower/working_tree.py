"""Read and modify a user's working tree, all or nothing, and without ever following a symlink.

New contents are written to a staging directory first, so a full disk changes nothing. Each file is then replaced by a
single rename. If a step fails, the earlier ones are rolled back. After kill -9, each file is either entirely old or
entirely new.
"""

from __future__ import annotations

import fcntl
import os
import stat
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import cached_property, partial
from pathlib import Path

from zenmesh.common.manifest import MIB, SMALL, Kind, shown
from zenmesh.files.borrower.modes import kinds_in_git
from zenmesh.files.borrower.spellings import folded
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.disk import (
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
from zenmesh.files.trees.errors import Conflict, DirectoryError
from zenmesh.files.trees.paths import STAGING, parents

MAX_KEPT = 256 * MIB  # total bytes of small files to cache in memory


@contextmanager
def working_tree(directory: Path, *, lock: bool = False) -> Iterator[WorkingTree]:
    """Open a working tree. If `lock` is true, wait for exclusive access first."""
    with opened(directory) as top, closing(WorkingTree(directory, top)) as tree:
        if lock:
            with suppress(OSError):  # some network file systems have no locks
                fcntl.flock(top, fcntl.LOCK_EX)
        try:
            yield tree
        finally:
            with suppress(OSError):  # closing would not unlock it while a forked child has the descriptor
                fcntl.flock(top, fcntl.LOCK_UN)


class WorkingTree:
    """The files in a user's `directory`. `top` is an open descriptor for that directory."""

    def __init__(self, directory: Path, top: int) -> None:
        self.directory = directory
        self._top = top
        self._blobs: dict[bytes, Blob | None] = {}
        self._stamps: dict[bytes, int] = {}
        self._names: dict[bytes, set[bytes]] = {}
        self._ready: set[bytes] = set()  # the directories that `change` has found or created
        self._open: tuple[bytes, int] | None = None  # the directory of the last path
        self._kept = 0

    def close(self) -> None:
        """Close the cached directory descriptor."""
        if self._open is not None:
            handle, self._open = self._open[1], None
            os.close(handle)

    def get(self, path: bytes) -> Blob | None:
        """Return the file or symlink at `path`, or None if it is missing or a directory."""
        if path not in self._blobs:
            try:
                self._blobs[path] = self._read(path) if self._exists(path) else None
            except OSError as error:
                if error.errno not in REPLACED:
                    raise
                self._blobs[path] = None
        return self._blobs[path]

    def below(self, path: bytes) -> list[bytes]:
        """Return the paths below `path` that are not directories."""
        with suppress(OSError):
            if self._exists(path):
                with parent_of(self._top, path + b"/") as (inner, _):
                    return [found.path for found in walk(inner, path + b"/") if not found.is_directory]
        return []

    def has_staging(self) -> bool:
        """Return True if a change is in progress or was interrupted."""
        return os.path.lexists(self.directory / STAGING)

    def remove_staging(self) -> bool:
        """Remove the staging directory of an interrupted change. Return True if there was one."""
        found = self.has_staging()
        remove(self.directory / STAGING)
        return found

    def change(self, writes: Mapping[bytes, Blob | None]) -> None:
        """Apply `writes` to the working tree. A path that maps to None is deleted.

        Each path must have been read with `get()` first.
        """
        os.mkdir(STAGING, 0o700, dir_fd=self._top)
        undo = ExitStack()
        with opened(STAGING.encode(), self._top) as staging:
            try:
                self._change(writes, staging, undo)
            except BaseException:
                try:
                    undo.close()
                except OSError as error:
                    raise DirectoryError(
                        f"only some files were updated before an error ({error}): run the command again, or use"
                        " --undo"
                    ) from error
                self.remove_staging()
                raise
        self.remove_staging()
        for path in (path for path, blob in writes.items() if blob is None):
            with suppress(OSError):  # as git does, remove the directories that have become empty
                for directory in parents(path):
                    if not os.path.samefile(self.directory / os.fsdecode(directory), "."):
                        self._remove_directory(directory)

    def _change(self, writes: Mapping[bytes, Blob | None], staging: int, undo: ExitStack) -> None:
        _stage(staging, b".gitignore", Blob.of(Kind.FILE, b"*\n"))
        for number, blob in enumerate(writes.values()):
            if blob is not None:
                _stage(staging, b"new-%d" % number, blob)
        self.close()  # the directory may have moved meanwhile
        for path in filter(self._stamps.__contains__, writes):
            parent, name = self._at(path)
            if stamp(os.lstat(name, dir_fd=parent)) != self._stamps[path]:
                raise Conflict({path: "it was modified during the operation"})
        for number, path in sorted(enumerate(writes), key=_order(writes)):
            self._replace(path, staging, b"old-%d" % number, b"new-%d" % number if writes[path] else None, undo)

    def _replace(self, path: bytes, staging: int, old: bytes, new: bytes | None, undo: ExitStack) -> None:
        if path in self._stamps:
            parent, name = self._at(path)
            undo.callback(self._put_back, path, staging, old)
            if new is None or not _linked(parent, name, staging, old):
                os.rename(name, old, src_dir_fd=parent, dst_dir_fd=staging)
        else:
            for depth, directory in enumerate(reversed([*parents(path)])):
                if directory not in self._ready:
                    self._make(directory, staging, b"%s-%d" % (old, depth), undo)
            self._clear(path, staging, old, undo)
            parent, name = self._at(path)
            undo.callback(self._unlink, path)
        if new is not None:
            os.rename(new, name, src_dir_fd=staging, dst_dir_fd=parent)

    def _clear(self, path: bytes, staging: int, old: bytes, undo: ExitStack) -> None:
        """Make room for a new entry at `path` by moving an empty directory aside.

        Raises Conflict if anything else exists at that path. The file system may treat a name with a different case
        or Unicode form as the same path.
        """
        parent, name = self._at(path)
        try:
            mode = os.lstat(name, dir_fd=parent).st_mode
        except FileNotFoundError:
            return
        twins = [other for other in names_in(parent) if folded(other) == folded(name)]
        there = path if name in twins or not twins else path.removesuffix(name) + twins[0]
        if not (stat.S_ISDIR(mode) and _has_no_files(parent, name)):
            why = (
                "something else exists at that path"
                if there == path
                else f"this file system treats it as the same file as {shown(there)}"
            )
            raise Conflict({path: why})
        undo.callback(self._put_back, there, staging, old)
        os.rename(name, old, src_dir_fd=parent, dst_dir_fd=staging)

    def _make(self, directory: bytes, staging: int, old: bytes, undo: ExitStack) -> None:
        """Ensure that `directory` exists with exactly this spelling."""
        if not self._exists(directory):
            self._clear(directory, staging, old, undo)
        self._ready.add(directory)
        parent, name = self._at(directory)
        with suppress(FileExistsError):
            os.mkdir(name, dir_fd=parent)
            undo.callback(self._remove_directory, directory)

    def _at(self, path: bytes) -> tuple[int, bytes]:
        """Return a descriptor for the parent directory of `path`, and its last component.

        The descriptor is cached, and valid until the next call.
        """
        above, _, name = path.rpartition(b"/")
        if self._open is None or self._open[0] != above:
            self.close()
            with parent_of(self._top, path) as (parent, _):
                self._open = above, os.dup(parent)
        return self._open[1], name

    def _put_back(self, path: bytes, staging: int, old: bytes) -> None:
        with parent_of(self._top, path) as (parent, name), suppress(FileNotFoundError):
            os.rename(old, name, src_dir_fd=staging, dst_dir_fd=parent)

    def _unlink(self, path: bytes) -> None:
        with parent_of(self._top, path) as (parent, name), suppress(FileNotFoundError):
            os.unlink(name, dir_fd=parent)

    def _remove_directory(self, path: bytes) -> None:
        with parent_of(self._top, path) as (parent, name):
            os.rmdir(name, dir_fd=parent)

    def _exists(self, path: bytes) -> bool:
        """Return True if `path` exists, comparing names case-sensitively. On macOS, `lstat` ignores case."""
        above, _, name = path.rpartition(b"/")
        if above not in self._names:
            self._names[above] = set(names_in(self._at(path)[0])) if not above or self._exists(above) else set()
        return name in self._names[above]

    @cached_property
    def _kinds(self) -> dict[bytes, Kind]:
        return kinds_in_git(self.directory)

    def _read(self, path: bytes) -> Blob | None:
        parent, name = self._at(path)
        status = os.lstat(name, dir_fd=parent)
        if stat.S_ISDIR(status.st_mode):
            return None
        self._stamps[path] = stamp(status)
        if stat.S_ISLNK(status.st_mode):
            return Blob.of(Kind.LINK, os.readlink(name, dir_fd=parent))
        if not stat.S_ISREG(status.st_mode):
            raise Conflict({path: "it is not a regular file"})
        kind, size, mode = self._kinds.get(path, kind_of_file(status.st_mode)), status.st_size, status.st_mode & 0o777
        if size >= SMALL or self._kept + size > MAX_KEPT:
            return Blob(kind, size, partial(self._pieces, path, size), mode)
        self._kept += size
        return Blob.of(kind, b"".join(self._pieces(path, size)), mode)

    def _pieces(self, path: bytes, size: int) -> Iterator[bytes]:
        parent, name = self._at(path)
        handle = os.open(name, READ, dir_fd=parent)
        try:
            yield from read_pieces(handle, size)
        finally:
            os.close(handle)


def _order(writes: Mapping[bytes, Blob | None]) -> Callable[[tuple[int, bytes]], int]:
    """Return the sort key that orders writes.

    Deletions normally come last, so that a renamed file exists under at least one name at all times. However, a
    deletion comes first if the deleted path would block a write.
    """
    gone = [path for path, blob in writes.items() if blob is None]
    new = [path for path, blob in writes.items() if blob] if gone else []
    files, directories = set(map(folded, new)), {parent for path in new for parent in parents(path)}
    needed = files.union(map(folded, directories))

    def blocks(path: bytes) -> bool:
        return folded(path) in needed or any(
            folded(parent) in (files if parent in directories else needed) for parent in parents(path)
        )

    turns = {path: -1 if blocks(path) else 1 for path in gone}
    return lambda step: turns.get(step[1], 0)


def _stage(staging: int, name: bytes, blob: Blob) -> None:
    """Write a file's new version to the staging directory.

    The file keeps the user's permissions, except for the executable bit, which comes from the agent's version.
    """
    if blob.kind is Kind.LINK:
        os.symlink(blob.read(), name, dir_fd=staging)
        return
    handle = os.open(name, CREATE, 0o777 if blob.kind is Kind.PROGRAM else 0o666, dir_fd=staging)
    try:
        write_pieces(handle, blob.pieces())
        if (mode := blob.mode) is not None:
            if kind_of_file(mode) is not blob.kind:
                mode = mode | (mode & 0o444) >> 2 if blob.kind is Kind.PROGRAM else mode & 0o666
            os.fchmod(handle, mode)
    finally:
        os.close(handle)


def _has_no_files(parent: int, name: bytes) -> bool:
    with opened(name, parent) as inner:
        return all(found.inner is not None for found in walk(inner))


def _linked(parent: int, name: bytes, staging: int, old: bytes) -> bool:
    """Hard-link the old file into `staging`.

    Return False if that fails, as it does for directories and on some file systems.
    """
    try:
        os.link(name, old, src_dir_fd=parent, dst_dir_fd=staging, follow_symlinks=False)
    except OSError:
        return False
    return True
