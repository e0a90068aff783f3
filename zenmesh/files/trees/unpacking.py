"""Write directories from a chunk store to disk.

The target is empty, every name is created exclusively within an open directory, and symlinks are never followed, so
no manifest can write outside the target. After a failure, everything written is removed.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path

from msgspec.structs import replace

from zenmesh.common.manifest import SMALL, Entry, Kind, ManifestError
from zenmesh.files.trees.disk import CREATE, DIRECTORY, empty, opened, remove, write_pieces
from zenmesh.files.trees.errors import DirectoryError, Report, Tell, as_directory_error, left_out
from zenmesh.files.trees.paths import ESCAPING_SYMLINK, in_git, is_git_head, safe_target
from zenmesh.files.trees.store import Caps, Chunks, Contents, entries_of

_SPARE_LOADS = 4096  # chunk reads that are allowed in addition to those that the file sizes justify


def restore(root: bytes, store: Chunks, directory: Path, caps: Caps | None = None) -> None:
    """Write the files in `root` to an agent's directory exactly as stored, including all symlinks.

    The directory must be new or empty. Raises DirectoryError.
    """
    with filling(directory) as top:
        write_tree(top, entries_of(root, store, caps), contents_in_order(store))


def unpack(root: bytes, store: Chunks, directory: Path, caps: Caps | None = None, tell: Tell | None = None) -> None:
    """Write the files in `root` to a user's directory, which must be new or empty. Raises DirectoryError.

    Symlinks that point outside the directory are skipped, the umask is applied, and a `.git` entry causes a warning.
    If the file system treats two names as equal, a number is appended to the second name.
    """
    real = Path(os.path.realpath(directory))
    with Report(tell or (lambda _: None)) as report, filling(real) as top:
        if in_git(os.fsencode(real)):
            report(os.fsencode(real), "is inside a .git directory: git may execute what the agent wrote there")
        write_tree(
            top,
            _for_a_person(entries_of(root, store, caps), Contents(store), report),
            contents_in_order(store),
            exact=False,
            named=partial(_free_name, report, count(2)),
        )


def check_out(path: Path) -> None:
    """Raise DirectoryError unless `path` is new or an empty directory.

    Callers also use this before starting a long task, so that an unusable output directory is reported early.
    """
    with as_directory_error(path):
        if path.exists() and os.listdir(path):
            raise DirectoryError(f"{path} is not empty: specify a new or empty directory")


@contextmanager
def filling(directory: Path) -> Iterator[int]:
    """Open a new or empty directory, and restore its original state if the block fails."""
    with as_directory_error(directory):
        made = not os.path.lexists(directory)
        if made:
            directory.mkdir(parents=True)
        with opened(directory) as top:
            check_out(directory)
            try:
                yield top
            except BaseException:
                with suppress(DirectoryError):
                    (remove if made else empty)(directory)
                raise


def contents_in_order(store: Chunks) -> Callable[[Entry], Iterable[bytes]]:
    """Return a function that reads the contents of files in manifest order.

    A malicious manifest could scatter its files over many chunks. The function therefore raises ManifestError if it
    has to load far more chunks than the file sizes justify.
    """
    contents, size = Contents(store), 0

    def read(entry: Entry) -> Iterable[bytes]:
        nonlocal size
        size += entry.size
        if contents.loads > _SPARE_LOADS + 4 * size // SMALL:
            raise ManifestError("its files are scattered over too many chunks")
        return contents.of(entry)

    return read


def write_tree(
    top: int,
    entries: Iterable[Entry],
    contents: Callable[[Entry], Iterable[bytes]],
    *,
    exact: bool = True,
    written: Callable[[Entry, os.stat_result], None] = lambda entry, status: None,
    moved: Callable[[Entry, int, bytes], bool] = lambda entry, parent, name: False,
    named: Callable[[Entry, int, bytes], bytes] = lambda entry, parent, name: name,
) -> None:
    """Create validated manifest entries under the directory `top`. If `exact` is true, modes ignore the umask.

    Three callbacks customize the process:

    - `written` is called after each entry has been created.
    - `moved` can move an existing file or directory into place, and returns True if it did. The entry is then not
      written.
    - `named` returns the file name to use for an entry, and so can rename it.
    """
    stack: list[tuple[int, Entry]] = []

    def finish(handle: int, entry: Entry, pieces: Iterable[bytes] = ()) -> None:
        try:
            write_pieces(handle, pieces)
            if entry.mtime_ns is not None:
                os.utime(handle, ns=(entry.mtime_ns, entry.mtime_ns))
            status = os.fstat(handle)
            if exact and entry.mode is not None and entry.mode != status.st_mode & 0o777:
                os.fchmod(handle, entry.mode)
                status = os.fstat(handle)
            written(entry, status)
        finally:
            os.close(handle)

    def finish_by_name(parent: int, name: bytes, entry: Entry) -> None:
        if entry.mtime_ns is not None:
            os.utime(name, ns=(entry.mtime_ns, entry.mtime_ns), dir_fd=parent, follow_symlinks=False)
        written(entry, os.lstat(name, dir_fd=parent))

    try:
        for entry in entries:
            while len(stack) > entry.path.count(b"/"):
                finish(*stack.pop())
            parent = stack[-1][0] if stack else top
            name = named(entry, parent, entry.path.rpartition(b"/")[2])
            mode = entry.mode if entry.mode is not None else 0o666 if entry.kind is Kind.FILE else 0o777
            if moved(entry, parent, name):
                finish_by_name(parent, name, entry)
            elif entry.kind is Kind.DIRECTORY:
                os.mkdir(name, mode | 0o700, dir_fd=parent)
                stack.append((os.open(name, DIRECTORY, dir_fd=parent), entry))
            elif entry.kind is Kind.LINK:
                os.symlink(entry.target or entry.content, name, dir_fd=parent)
                finish_by_name(parent, name, entry)
            else:
                pieces = contents(entry)
                finish(os.open(name, CREATE, mode | 0o400, dir_fd=parent), entry, pieces)
        while stack:
            finish(*stack.pop())
    finally:
        for handle, _ in stack:
            os.close(handle)


def _free_name(report: Report, numbers: Iterator[int], entry: Entry, parent: int, name: bytes) -> bytes:
    """Return `name`, with a number appended if the file system treats it as equal to an existing name."""
    free = name
    with suppress(FileNotFoundError):
        while os.lstat(free, dir_fd=parent):
            free = b"%s (%d)" % (name, next(numbers))
    if free != name:
        report(entry.path, "collides with another name on this file system, so a number was appended to its name")
    return free


def _for_a_person(entries: Iterable[Entry], contents: Contents, report: Report) -> Iterator[Entry]:
    for entry in entries:
        if entry.kind is Kind.LINK:
            entry = replace(entry, target=safe_target(entry))
            if not entry.target:
                report(entry.path, left_out(ESCAPING_SYMLINK))
                continue
        above, _, name = entry.path.rpartition(b"/")
        pieces = [entry.target] if entry.kind is Kind.LINK else contents.of(entry)
        if (in_git(name) or is_git_head(name, pieces)) and not in_git(above):
            report(entry.path, "is git data from the agent. Warning: git would use the agent's config and hooks")
        yield entry
