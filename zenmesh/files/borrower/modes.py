"""Read executable bits from git's index on file systems that do not store them, where `core.fileMode` is false."""

from __future__ import annotations

from pathlib import Path

from zenmesh.common.manifest import Kind
from zenmesh.files.git import git
from zenmesh.files.trees.errors import DirectoryError

_KINDS = {b"100644": Kind.FILE, b"100755": Kind.PROGRAM}


def kinds_in_git(directory: Path) -> dict[bytes, Kind]:
    """Return whether each tracked file under `directory` is executable, as a `Kind` taken from git's index.

    Return {} if the file modes on disk are reliable, so that the index is not needed.
    """
    try:
        if git.trusts_modes(directory):
            return {}
        rows = git.names(git.run(directory, "ls-files", "-z", "--stage", "--recurse-submodules").stdout)
    except DirectoryError:  # no git, or no repository
        return {}
    return {row.partition(b"\t")[2]: _KINDS[row[:6]] for row in rows if row[:6] in _KINDS}
