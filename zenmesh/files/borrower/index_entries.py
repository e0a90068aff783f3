"""Summarize git's index, so that a later upload can detect changes without storing a full copy of the index.

Entries are split into groups by path, and only each group's hash is stored. An entry is what `git ls-files --debug`
prints: the path, its flags, and the inode, size and timestamps that git compares with the disk.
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

Groups = dict[bytes, tuple[bytes, bytes]]  # maps each group's hash to its first and last position


class IndexEntries(NamedTuple):
    """A summary of the index entries under one directory."""

    groups: Groups
    unwatched: list[bytes]  # as in `git.unwatched_in`


def read_entries(place: Path) -> IndexEntries | None:
    """Summarize git's index. Raises DirectoryError.

    Return None if the output of `git ls-files --debug`, whose format is not stable, is not recognized.
    """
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
