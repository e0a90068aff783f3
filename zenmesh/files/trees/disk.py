"""Safely walk and remove directories that an untrusted party controls.

Every operation uses a single path component relative to an open directory, and never follows a symlink. The owner of
the files therefore cannot redirect an operation, even by replacing files concurrently. Deep nesting cannot overflow
the stack.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import chain, islice
from pathlib import Path

from zenmesh.common.manifest import CHUNK, MAX_DEPTH, MAX_PATH, Kind
from zenmesh.files.trees.errors import as_directory_error

READ = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
DIRECTORY = READ | os.O_DIRECTORY
CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW
UNREADABLE = "is not readable"
REPLACED = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENXIO, errno.EINVAL)  # the file changed after listing
RACY_NS = 2 * 10**9  # newer files can change without a new timestamp, since some file systems have 2 s resolution
_LONGEST = 2 * MAX_PATH  # paths stop growing at this length, so that a very deep tree cannot exhaust memory
_FEW = 32  # reading this many names is cheaper than switching to a thread

Skip = Callable[[bytes, os.stat_result], bool]  # called with a path and its stat result
See = Callable[[bytes, os.stat_result], None]


@dataclass(slots=True)
class Found:
    """One entry found by a directory walk.

    Its file descriptors are valid only until the walk moves to the next entry.
    """

    path: bytes
    parent: int
    name: bytes
    status: os.stat_result
    inner: int | None = None  # the descriptor of a directory that can be read
    problem: str = ""  # why it cannot be sent
    enter: bool = True  # set this to False to skip a directory's contents

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.status.st_mode)


@contextmanager
def opened(path: Path | bytes, parent: int | None = None, flags: int = DIRECTORY, mode: int = 0o666) -> Iterator[int]:
    """Open a descriptor, by default for a directory. The last component of `path` must not be a symlink."""
    handle = os.open(path, flags, mode, dir_fd=parent)
    try:
        yield handle
    finally:
        os.close(handle)


@contextmanager
def parent_of(top: int, path: bytes, made: list[bytes] | None = None) -> Iterator[tuple[int, bytes]]:
    """Yield a descriptor for the parent directory of `path`, and the last component of `path`.

    If the list `made` is given, missing parent directories are created and appended to that list.
    """
    *above, name = path.split(b"/")
    here = os.dup(top)
    try:
        for depth, part in enumerate(above, 1):
            if made is not None:
                with suppress(FileExistsError):
                    os.mkdir(part, dir_fd=here)
                    made.append(b"/".join(above[:depth]))
            left, here = here, os.open(part, DIRECTORY, dir_fd=here)
            os.close(left)
        yield here, name
    finally:
        os.close(here)


def names_in(handle: int) -> list[bytes]:
    """Return the names in a directory, in reverse sorted order."""
    names = os.listdir(handle)
    return sorted(os.fsencode("/".join(names)).split(b"/"), reverse=True) if names else []


def walk(top: int, prefix: bytes = b"", skip: Skip | None = None, without: Container[bytes] = ()) -> Iterator[Found]:
    """Yield everything under `top` in manifest order, with `prefix` prepended to each path.

    Files and symlinks for which the `skip` callback returns True are omitted. This is twice as fast as filtering the
    results. Paths in `without`, and everything under them, are not examined at all.
    """
    stack = [(names_in(top), os.dup(top), prefix)]
    try:
        while stack:
            names, parent, above = stack[-1]
            while names:
                path = above + (name := names.pop())
                if path in without:
                    continue
                try:
                    status = os.lstat(name, dir_fd=parent)
                    if stat.S_ISDIR(status.st_mode) or len(path) > MAX_PATH:
                        found = _entered(Found(path, parent, name, status))
                    elif skip is None or not skip(path, status):
                        found = Found(path, parent, name, status)
                    else:
                        continue
                except OSError as error:
                    if error.errno not in REPLACED:
                        raise
                    continue
                if found.inner is None:
                    yield found
                    continue
                stack.append(([], found.inner, path + b"/"))
                yield found
                if found.enter:
                    stack[-1][0].extend(names_in(found.inner))
                break
            else:
                os.close(stack.pop()[1])
    finally:
        for _, handle, _ in stack:
            os.close(handle)


def _entered(found: Found) -> Found:
    """Open a directory that the walk has found, or record why it cannot be sent.

    The caller must close the `inner` descriptor.
    """
    if len(found.path) > MAX_PATH:
        found.problem = f"has a path longer than {MAX_PATH} bytes"
    elif found.path.count(b"/") >= MAX_DEPTH - 1:
        found.problem = f"is nested more than {MAX_DEPTH} directories deep"
    elif not os.access(found.name, os.R_OK | os.X_OK, dir_fd=found.parent, effective_ids=True, follow_symlinks=False):
        found.problem = UNREADABLE
    else:
        found.inner = os.open(found.name, DIRECTORY, dir_fd=found.parent)
    return found


def stamp(status: os.stat_result) -> int:
    """Return a number that changes whenever a file is modified.

    For a directory, the number depends only on its mode.
    """
    if stat.S_ISDIR(status.st_mode):
        return status.st_mode
    return hash((status.st_mode, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns))


def kind_of_file(mode: int) -> Kind:
    """Return the kind of a regular file with this mode: PROGRAM if it is executable, else FILE."""
    return Kind.PROGRAM if mode & stat.S_IXUSR else Kind.FILE


def read_pieces(handle: int, size: int) -> Iterator[bytes]:
    """Yield at most `size` bytes of a file, so that reading ends even if the file keeps growing."""
    while size and (piece := os.read(handle, min(size, CHUNK))):
        size -= len(piece)
        yield piece


def write_pieces(handle: int, pieces: Iterable[bytes]) -> None:
    for piece in pieces:
        while piece:
            piece = piece[os.write(handle, piece) :]


def remove(path: Path) -> None:
    """Remove whatever is at `path`, regardless of depth or permissions. Raises DirectoryError."""
    with as_directory_error(path), suppress(FileNotFoundError):
        if stat.S_ISDIR(os.lstat(path).st_mode):
            empty(path)
            os.rmdir(path)
        else:
            os.unlink(path)


def empty(directory: Path) -> None:
    """Remove everything in `directory`, which must not be a symlink. Raises DirectoryError."""
    with as_directory_error(directory):
        for parent, _, name, status in _bottom_up(directory, unlock=True):
            with suppress(FileNotFoundError):
                (os.rmdir if stat.S_ISDIR(status.st_mode) else os.unlink)(name, dir_fd=parent)


def disk_usage(directory: Path, see: See | None = None) -> int:
    """Return the disk usage of the contents of `directory` in bytes, counting at least 512 bytes per entry.

    Unreadable directories are made readable, since they could otherwise hide any amount of data. The `see` callback
    is called with each path, and a directory is passed after its contents. If a path is far too long to send, some of
    its components may be omitted.

    Raises DirectoryError, including when a directory is moved during the count. In that case, retry later.
    """
    total, linked = 0, set[int]()
    with as_directory_error(directory):
        for _, above, name, status in _bottom_up(directory, unlock=False):
            if see is not None:
                see(above + name, status)
            total += 512 * (1 if status.st_ino in linked else status.st_blocks or 1)
            if status.st_nlink > 1:
                linked.add(status.st_ino)
    return total


def is_small(directories: Iterable[Path]) -> bool:
    """Return True if the directories definitely contain less than 1 MiB.

    This check is fast, because it gives up and returns False after a few entries.
    """
    with suppress(OSError):
        found = chain.from_iterable(_top_down(None, os.fspath(directory)) for directory in directories)
        blocks = [status.st_blocks or 1 for status in islice(found, _FEW)]
        return len(blocks) < _FEW and 512 * sum(blocks) < 1 << 20
    return False


def _top_down(parent: int | None, name: str) -> Iterator[os.stat_result]:
    """Lazily yield the stat result of everything under a directory."""
    here = os.open(name, DIRECTORY, dir_fd=parent)
    try:
        with os.scandir(here) as entries:
            for entry in entries:
                yield (status := entry.stat(follow_symlinks=False))
                if stat.S_ISDIR(status.st_mode):
                    yield from _top_down(here, entry.name)
    finally:
        os.close(here)


def _bottom_up(top: Path, *, unlock: bool) -> Iterator[tuple[int, bytes, bytes, os.stat_result]]:
    """Yield every name with its parent's descriptor and path, visiting each directory after its contents.

    If `unlock` is true, directories are made writable. At most two descriptors are open at a time, however deep the
    tree is: the walk returns to a parent by opening `..`, then checks that it is the expected directory.
    """
    rights = 0o700 if unlock else 0o500
    here = _enter(None, os.fsencode(top), os.lstat(top), rights)
    try:
        above, names = b"", names_in(here)
        stack = [(b"", os.fstat(here), above, names)]
        while names or len(stack) > 1:
            if not names:
                name, status, _, _ = stack.pop()
                _, parent, above, names = stack[-1]
                left, here = here, os.open(b"..", DIRECTORY, dir_fd=here)
                os.close(left)
                if not os.path.samestat(os.fstat(here), parent):
                    raise OSError(errno.EBUSY, "it was moved during the operation", name)
                yield here, above, name, status
                continue
            name = names.pop()
            try:
                status = os.lstat(name, dir_fd=here)
                inner = _enter(here, name, status, rights) if stat.S_ISDIR(status.st_mode) else None
            except FileNotFoundError:
                continue
            if inner is None:
                yield here, above, name, status
            else:
                os.close(here)
                here = inner
                if len(above) <= _LONGEST:
                    above += name + b"/"
                stack.append((name, os.fstat(here), above, names := names_in(here)))
    finally:
        os.close(here)


def _enter(parent: int | None, name: bytes, status: os.stat_result, rights: int) -> int:
    if stat.S_ISDIR(status.st_mode) and status.st_mode & rights != rights:
        with suppress(NotImplementedError, ValueError):  # raised if it has become a symlink
            os.chmod(name, status.st_mode & 0o777 | rights, dir_fd=parent, follow_symlinks=False)
    return os.open(name, DIRECTORY, dir_fd=parent)
