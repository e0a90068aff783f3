"""Reads a conversation's base: the borrower's files at the first turn, updated with the borrower's later commits."""

from __future__ import annotations

from zenmesh.files.git.commits import WORK, GitData
from zenmesh.files.git.sent_tree import SentTree
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.store import Chunks


class BaseTree:
    """Reads the three versions of each file that are stored with a task. Raises ManifestError.

    - `sent`: the version that the agent received.
    - `own`: the version that the borrower had when the task was sent.
    - `base`: the version at the conversation's first turn, updated with the borrower's later commits.
    """

    def __init__(self, root: bytes, store: Chunks) -> None:
        self.git = GitData(root, store)
        self.record = self.git.sent()
        self.tree = SentTree(root, store)
        self._store = store
        if self.record is None:
            self.older = {path: self.own(path) for path in self.tree.local}
        else:
            self.older = {version.path: self.git.blob(version) for version in self.record.base}

    def sent(self, path: bytes) -> Blob | None:
        """Return the version of `path` that the agent received."""
        return self.tree.got(path)

    def own(self, path: bytes) -> Blob | None:
        """Return the borrower's own version of `path`."""
        return self.tree.base(path)

    def base(self, path: bytes) -> Blob | None:
        """Return the version of `path` in the conversation's base."""
        return self.older[path] if path in self.older else self.sent(path)

    def base_paths(self) -> list[bytes]:
        """Return the paths of all files and symlinks in the conversation's base."""
        return list(filter(self.base, dict.fromkeys((*self.tree.entries, *self.older))))

    def latest(self, result: bytes | None) -> GitData:
        """Return the git data that contains the agent's newest commits, which is normally the data in `result`.

        If there is no result, or it was stored without commits, return the git data that was
        sent with the task.
        """
        returned = self.git if result is None else GitData(result, self._store)
        return returned if WORK in returned.entries else self.git
