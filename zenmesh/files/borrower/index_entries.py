"""Sums up git's index, so that a later send finds where it has changed without a copy of it.

The entries are cut into groups by their paths, and only a hash of each group is kept. An entry is what
`git ls-files --debug` prints: the path, its marks, and the inode, size and times that git compares with the disk.
"""

from __future__ import annotations

import re
import zlib
from hashlib import sha256
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from zenmesh.common.manifest import position
from zenmesh.files.git import git

GROUP = 128  # entries, on average

_ENTRY = re.compile(rb". [^\0]+\0  ctime: .*\n  mtime: .*\n  dev: .*\n  uid: .*\n  size: .*\n")

Groups = dict[bytes, tuple[bytes, bytes]]  # by the hash of each: its first and its last position


class IndexEntries(NamedTuple):
    """The entries below one directory."""

    groups: Groups
    unwatched: list[bytes]  # as in `git.unwatched_in`


def read_entries(place: Path) -> IndexEntries | None:
    """Return None if git prints another format, since it does not promise this one. Raises DirectoryError."""
    # Without this setting, a sparse checkout hides skip-worktree while a file exists, but misses its deletion.
    text = git.run(place, "-c", "sparse.expectFilesOutsideOfPatterns=true", "ls-files", "-z", "-v", "--debug").stdout
    if sum(map(len, rows := _ENTRY.findall(text))) != len(text):
        return None
    paths, groups = [row[2 : row.index(0)] for row in rows], Groups()
    cuts = {at for at, path in enumerate(paths) if not zlib.crc32(path) % GROUP}
    for start, end in pairwise(sorted({0, *cuts, len(rows)})):
        positions = sorted(map(position, paths[start:end]))
        groups[sha256(b"".join(rows[start:end])).digest()] = positions[0], positions[-1]
    unwatched = [path for row, path in zip(rows, paths, strict=True) if row.startswith(git.UNWATCHED)]
    return IndexEntries(groups, unwatched)
