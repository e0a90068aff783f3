"""Move files between two directories on a lender.

Agents have written to both directories, so symlinks are never followed. No agent may be running in either directory
during a move.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from contextlib import AbstractContextManager, suppress
from pathlib import Path

from zenmesh.common.manifest import MAX_DEPTH
from zenmesh.files.trees.disk import names_in, opened, parent_of, remove


def move_out(source: Path, paths: Iterable[bytes], target: Path) -> None:
    """Move these paths from `source` to the same paths in a new `target`, skipping any that cannot be moved."""
    target.mkdir(mode=0o700, parents=True, exist_ok=True)
    with opened(source) as old, opened(target) as new:
        for path in paths:
            with suppress(OSError), parent_of(old, path) as (here, name), parent_of(new, path, []) as (there, _):
                if not (mode := os.fstat(here).st_mode) & stat.S_IWUSR:
                    os.fchmod(here, stat.S_IMODE(mode) | stat.S_IWUSR)
                rename(name, name, here, there)


def move_into(source: Path, target: Path, *, replace: bool) -> None:
    """Move everything in `source` into `target`, merging directories. Raises OSError or DirectoryError.

    If a file exists in both, the file in `target` is kept unless `replace` is true.
    """

    def join(old: int, new: int, place: Path, depth: int) -> None:
        for name in names_in(old):
            kinds = _is_directory(name, old), _is_directory(name, new)
            if all(kinds) and depth < MAX_DEPTH:
                with _unlocked(name, old) as inner_old, _unlocked(name, new) as inner_new:
                    join(inner_old, inner_new, place / os.fsdecode(name), depth + 1)
            elif kinds[1] is None or replace:
                remove(place / os.fsdecode(name))  # safe by path: no parent is a symlink
                rename(name, name, old, new)

    with opened(source) as old, opened(target) as new:
        join(old, new, target, 1)


def _is_directory(name: bytes, parent: int) -> bool | None:
    """Return whether `name` is a directory, or None if it does not exist."""
    with suppress(FileNotFoundError):
        return stat.S_ISDIR(os.lstat(name, dir_fd=parent).st_mode)
    return None


def _unlocked(name: bytes, parent: int) -> AbstractContextManager[int]:
    """Open a directory, after granting its owner full permissions."""
    mode = os.lstat(name, dir_fd=parent).st_mode
    if mode & stat.S_IRWXU != stat.S_IRWXU:
        os.chmod(name, stat.S_IMODE(mode) | stat.S_IRWXU, dir_fd=parent)
    return opened(name, parent)


def rename(source: Path | bytes, target: Path | bytes, old: int | None = None, new: int | None = None) -> None:
    """Move `source` to `target`. They are relative to the directories `old` and `new`, if those are given.

    Moving a directory updates its `..` entry, which requires write permission. A read-only directory, such as those
    that Go creates, is therefore made writable during the move.
    """
    mode = os.lstat(source, dir_fd=old).st_mode
    if locked := stat.S_ISDIR(mode) and not mode & stat.S_IWUSR:
        os.chmod(source, stat.S_IMODE(mode) | stat.S_IWUSR, dir_fd=old)
    os.rename(source, target, src_dir_fd=old, dst_dir_fd=new)
    if locked:
        os.chmod(target, stat.S_IMODE(mode), dir_fd=new)
