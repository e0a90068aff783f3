"""Exposes the files of a commit in the lender's own project, so that they can be used as one side of a merge."""

from __future__ import annotations

from functools import cache

from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.common.manifest import Kind
from zenmesh.files.git import git
from zenmesh.files.git.commits import KINDS
from zenmesh.files.git.rules import under
from zenmesh.files.trees.blobs import Blob, Edit


class CommitFiles:
    """A commit's files, read on demand. Raises DirectoryError.

    A submodule appears as a file that contains the submodule's commit ID.
    """

    def __init__(self, repository: OwnRepository, commit: str) -> None:
        self._repository = repository
        rows = git.names(repository.run("ls-tree", "-r", "-l", "-z", "--full-tree", commit))
        self._rows = {path: about for about, _, path in (row.partition(b"\t") for row in rows)}

    def get(self, path: bytes) -> Blob | None:
        if path not in self._rows:
            return None
        mode, _, name, size = self._rows[path].split()
        if not size.isdigit():
            return Blob.of(Kind.FILE, name)
        read = cache(lambda: [self._repository.run("cat-file", "blob", name.decode())])
        return Blob(KINDS.get(mode, Kind.FILE), int(size), read)

    def below(self, path: bytes) -> list[bytes]:
        return [] if path in self._rows else under([path], self._rows)

    def edits_to(self, other: CommitFiles) -> dict[bytes, Edit]:
        """Return the edits that turn these files into `other`."""
        paths = sorted({path for path, _ in self._rows.items() ^ other._rows.items()})
        return {path: Edit(old := self.get(path), old, other.get(path)) for path in paths}
