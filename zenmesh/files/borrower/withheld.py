"""Find files that are withheld even though no ignore rule matches them.

These are untracked files that contain secrets, and tracked files whose edits are hidden from git.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path

from zenmesh.files.borrower.secret_files import looks_secret
from zenmesh.files.git import git
from zenmesh.files.git.versions import PATHS_A_CALL
from zenmesh.files.trees.disk import READ, Found, opened


def withheld_in(place: Path, known: git.ListedPaths) -> list[bytes]:
    """Return the files in a repository that must not be sent. Raises DirectoryError or OSError.

    These are untracked files that appear to contain secrets, and modified files that are marked skip-worktree or
    assume-unchanged.
    """
    with opened(place) as top:
        secrets = [found.path for found in _files(top, list(known.untracked)) if has_secret(found)]
        unwatched = [found.path for found in _files(top, list(known.unwatched))]
    return sorted([*secrets, *(path for path, id_ in _ids(place, unwatched) if id_ != known.unwatched[path])])


def has_secret(found: Found) -> bool:
    """Return True if a file on the disk looks like an `.env` file or a private key."""

    def read() -> bytes:
        with suppress(OSError), opened(found.name, found.parent, READ) as handle:
            return os.read(handle, size)
        return b""

    size = found.status.st_size if stat.S_ISREG(found.status.st_mode) else 0
    return looks_secret(found.path, size, read)


def _files(top: int, paths: list[bytes]) -> Iterator[Found]:
    """Yield the paths that are readable regular files.

    Each directory is checked first, because a sparse checkout omits whole directories.
    """
    exists = cache(lambda directory: os.access(directory or b".", os.X_OK, dir_fd=top))
    for path in paths:
        if exists(path.rpartition(b"/")[0]) and os.access(path, os.R_OK, dir_fd=top):
            with suppress(OSError):
                if stat.S_ISREG((status := os.lstat(path, dir_fd=top)).st_mode):
                    yield Found(path, top, path, status)


def _ids(place: Path, paths: list[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yield each path with the object ID that `git add` would give its contents."""
    for at in range(0, len(paths), PATHS_A_CALL):
        some = paths[at : at + PATHS_A_CALL]
        yield from zip(some, git.run(place, "hash-object", "--", *map(os.fsdecode, some)).stdout.split(), strict=True)
