"""Ask git which files may differ from the user's commit, concurrently with packing the files."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from zenmesh.files.git import git
from zenmesh.files.trees.background import in_background
from zenmesh.files.trees.memo import remembered

Letters = dict[bytes, bytes]


class Comparison:
    """A comparison of the working tree with HEAD, run by git in the background. Raises DirectoryError."""

    def __init__(self, place: Path) -> None:
        self.began_ns = time.time_ns()
        self.head = git.commit_of(place, "HEAD")
        self.changed: Callable[[], Letters] = in_background(partial(_changed_files, place, self.head))
        self.is_stale = False  # set during packing if a file may have changed after git checked it


def begin_comparison(place: Path) -> Comparison:
    """Start comparing the working tree with HEAD, once per operation. Call this just before packing the files."""
    return remembered(("comparison", place), lambda: Comparison(place))


def comparison_of_packed(place: Path) -> Comparison:
    """Return git's comparison of the working tree with HEAD, for the files that were just packed.

    The comparison that was started before packing is reused, unless it may have missed an edit or HEAD has moved.
    """
    early = begin_comparison(place)
    return Comparison(place) if early.is_stale or early.head != git.commit_of(place, "HEAD") else early


def _changed_files(place: Path, head: str) -> Letters:
    """Return git's status letter for each file in the index that may differ from the commit `head`.

    No file contents are read.
    """
    if not head:
        return {}
    options = "-z", "--name-status", "--relative", "--ignore-submodules"
    rows = git.names(git.run(place, "diff-index", *options, head, "--").stdout)
    return dict(zip(rows[1::2], rows[::2], strict=True))
