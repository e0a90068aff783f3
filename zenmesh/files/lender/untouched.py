"""Find the files that an agent has not changed, so that packing its result can skip them.

This reuses the directory walk that measures the agent's disk usage.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

from zenmesh.files.trees.disk import stamp


class Untouched:
    """The set of sent paths that the agent has not changed.

    `stamps` maps each sent path to a hash of its original file metadata. `prefix` is the path from the top of the
    directory walk to the task's directory.

    The set starts empty. A path is added when the walk passes it to `see()` and its metadata is unchanged, so any
    path that the walk does not reach counts as changed. A directory is added only if nothing in it is new or changed.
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
