"""Find the files that an agent has not changed, so that packing its result can skip them.

This reuses the directory walk that measures the agent's disk usage.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

from zenmesh.files.trees.disk import stamp


class Untouched:
    """The set of sent paths that the agent has not changed.

    `stamps` maps each sent path to a hash of its original file metadata. A path joins the set only when a directory
    walk passes it to `see()` with the same metadata, so a walk that ends early cannot hide a change. A directory
    joins the set only if nothing in it is new or changed. `prefix` is the path from the top of the walk to the task's
    directory.
    """

    def __init__(self, stamps: Mapping[bytes, int], prefix: bytes = b"") -> None:
        self._stamps, self._prefix = stamps, prefix
        self._with_changes = set[bytes]()  # sent directories
        self.others = dict(stamps)  # the sent paths that may be changed or deleted

    def __contains__(self, path: object) -> bool:
        return path in self._stamps and path not in self.others

    def see(self, path: bytes, status: os.stat_result) -> None:
        """Process one path from a walk that visits each directory after its contents."""
        if path.startswith(self._prefix):
            path = path[len(self._prefix) :]
            if self.others.get(path) == stamp(status) and path not in self._with_changes:
                del self.others[path]
            elif (directory := path.rpartition(b"/")[0]) in self._stamps:
                self._with_changes.add(directory)
