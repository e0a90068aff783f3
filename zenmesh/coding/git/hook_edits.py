"""Records the edits that a git hook made while rejecting a commit, so that the next commit attempt can repeat them.

A formatter rewrites the whole file in the working tree, which may also contain the user's uncommitted lines. The next
attempt is therefore planned from the files as they were before the hook ran, and only the hook's edits are added.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from zenmesh.common.manifest import Kind
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.working_tree import WorkingTree
from zenmesh.files.git import git
from zenmesh.files.git.building import MAX_COMPARED
from zenmesh.files.trees.blobs import Blob


def read_files(disk: WorkingTree, paths: Iterable[bytes]) -> dict[bytes, Blob]:
    """Read the regular files among `paths` into memory, except those that are too large to compare."""
    blobs = {path: disk.get(path) for path in paths}
    return {
        path: Blob.of(blob.kind, blob.read())
        for path, blob in blobs.items()
        if blob and blob.kind is not Kind.LINK and blob.size <= MAX_COMPARED
    }


class HookEdits:
    """The edits that git hooks have made in the working tree `disk` since the last successful commit."""

    def __init__(self, disk: WorkingTree) -> None:
        self._disk = disk
        self._directory = origins.state_directory() / "hook-edits" / origins.name_of(disk.directory).hex()

    def record(self, before: dict[bytes, Blob]) -> set[bytes]:
        """Record the files that a hook has rewritten, and return their paths.

        `before` contains the files as they were before the hook ran.
        """
        rewritten = {path: new for path, new in read_files(self._disk, before).items() if new != before[path]}
        for path, new in rewritten.items():
            original = self._original(path, before[path]) or before[path]
            origins.write_note(self._file(path, new), original.read())
        return set(rewritten)

    def originals(self, paths: Iterable[bytes]) -> dict[bytes, Blob]:
        """Return the contents that each file had before a hook rewrote it.

        Files that have been edited again since the hook ran are omitted.
        """
        current = read_files(self._disk, paths) if self._directory.exists() else {}
        return {path: old for path, blob in current.items() if (old := self._original(path, blob))}

    def repeat(self, path: bytes, original: Blob, planned: Blob | None) -> Blob | None:
        """Repeat a hook's edits on the `planned` version of a file.

        The edits are the difference between `original` and the file that is now on disk. Edits to lines that
        `planned` does not contain are skipped.
        """
        rewritten = self._disk.get(path)
        if planned == original:
            return rewritten
        if planned is None or rewritten is None:
            return planned
        with tempfile.TemporaryDirectory(prefix="zenmesh-") as scratch:
            versions = {"planned": planned, "original": original, "rewritten": rewritten}
            for name, blob in versions.items():
                Path(scratch, name).write_bytes(blob.read())
            done = git.run(Path(scratch), "merge-file", "-p", "--ours", *versions, codes=(0, 255), scratch=True)
        return planned if done.returncode else Blob.of(planned.kind, done.stdout)  # git merges no binary files

    def clear(self) -> None:
        shutil.rmtree(self._directory, ignore_errors=True)

    def _original(self, path: bytes, rewritten: Blob) -> Blob | None:
        with suppress(OSError):
            return Blob.of(rewritten.kind, self._file(path, rewritten).read_bytes())
        return None

    def _file(self, path: bytes, rewritten: Blob) -> Path:
        return self._directory / sha256(rewritten.digest + path).hexdigest()[:32]
