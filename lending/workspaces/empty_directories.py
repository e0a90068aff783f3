"""Checks quickly that an agent has not written any files.

A lender inspects an agent's directories after every task. For a short task, listing them takes a tenth of its
CPU time. Adding an entry to a directory changes its ctime, which an agent cannot set, so the directories are listed
again only when a ctime has changed.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable
from pathlib import Path

from zenmesh.files.trees.disk import RACY_NS, opened

_MAX_BLOCKS = 128  # 64 KiB. On ext4, an emptied directory keeps its size, which counts towards the disk limit


class EmptyDirectories:
    """Tracks whether a set of directories contain nothing but each other."""

    def __init__(self, directories: Iterable[Path]) -> None:
        self._paths = list(map(os.fspath, directories))
        self._versions: list[tuple[int, int]] = []  # the inode and ctime of each directory at the last listing
        self._were_empty = False

    def are_known_empty(self) -> bool:
        """Return True if the directories are accessible and empty. Always return False shortly after a change."""
        try:
            versions = [(status.st_ino, status.st_ctime_ns) for status in map(os.lstat, self._paths)]
            if versions != self._versions:
                if max(ctime for _, ctime in versions) > time.time_ns() - RACY_NS:
                    return False
                self._were_empty = all(map(self._is_empty, self._paths))
                self._versions = versions
        except OSError:
            return False
        return self._were_empty

    def _is_empty(self, path: str) -> bool:
        with opened(Path(path)) as handle, os.scandir(handle) as entries:
            status = os.fstat(handle)
            if status.st_mode & 0o700 != 0o700 or status.st_blocks > _MAX_BLOCKS:
                return False
            return all(os.path.join(path, entry.name) in self._paths for entry in entries)
