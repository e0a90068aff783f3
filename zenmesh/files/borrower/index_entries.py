"""Finds the entries of git's index that differ from those of an earlier index, without keeping that one.

The entries are cut into groups by their paths, and only a hash of each group is kept. An entry is what
`git ls-files --debug` prints: the path, its marks, and the inode, size and times that git compares with the disk.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterable
from hashlib import sha256
from itertools import pairwise
from pathlib import Path

from zenmesh.files.git import git

GROUP = 128  # entries, on average

_ENTRY = re.compile(rb". [^\0]+\0  ctime: .*\n  mtime: .*\n  dev: .*\n  uid: .*\n  size: .*\n")


class IndexEntries:
    """The entries below one directory."""

    def __init__(self, rows: list[bytes]) -> None:
        cuts = [at for at, row in enumerate(rows) if not zlib.crc32(_path_of(row)) % GROUP]
        groups = (rows[start:end] for start, end in pairwise([0, *cuts, len(rows)]))
        self._groups = {sha256(b"".join(group)).digest(): group for group in groups}
        self.hashes = list(self._groups)
        self.unwatched = [_path_of(row) for row in rows if row.startswith(git.UNWATCHED)]

    def paths_not_in(self, hashes: Iterable[bytes]) -> list[bytes]:
        """Return the paths of the groups that an index with these `hashes` lacked."""
        return [_path_of(row) for one in self._groups.keys() - hashes for row in self._groups[one]]


def read_entries(place: Path) -> IndexEntries | None:
    """Return None if git prints another format, since it does not promise this one. Raises DirectoryError."""
    # Without this setting, a sparse checkout hides skip-worktree while a file exists, but misses its deletion.
    text = git.run(place, "-c", "sparse.expectFilesOutsideOfPatterns=true", "ls-files", "-z", "-v", "--debug").stdout
    rows = _ENTRY.findall(text)
    return IndexEntries(rows) if sum(map(len, rows)) == len(text) else None


def _path_of(row: bytes) -> bytes:
    return row[2 : row.index(0)]
