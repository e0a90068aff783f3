"""Find the sections of a repository's file listing that are unchanged since the last walk, without walking them.

Git has just compared each tracked file's inode, size, mtime and ctime with its index (see `comparison.py`). If a file
matched its index entry at the last walk and still matches the same entry, it has not changed. In this module's terms,
git *vouches* for the file. All other paths are checked with `lstat`:

- directories, untracked files, and files that differ from the index or from the commit;
- files that git does not check: those in submodules, or marked assume-unchanged or skip-worktree.

`git status` is not sufficient, because it reports a file as clean after `touch` or `chmod 600`, and it runs filters.
"""

from __future__ import annotations

import os
import stat
from bisect import bisect_left
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from zenmesh.common.manifest import position
from zenmesh.common.structs import prepare
from zenmesh.files.borrower.comparison import Comparison
from zenmesh.files.borrower.index_entries import Groups, IndexEntries
from zenmesh.files.borrower.survey import DirectoryScan
from zenmesh.files.git import git
from zenmesh.files.git.rules import under
from zenmesh.files.trees.disk import Found

STAMP = attrgetter("st_mode", "st_ino", "st_size", "st_mtime_ns", "st_ctime_ns")

Stamps = dict[bytes, tuple[int, int]]  # each path's mode, and a hash of its stat result


class LastWalk(msgspec.Struct, array_like=True):
    """The recorded results of the last directory walk, valid only for the same git index and ignore rules."""

    index: int
    rules: bytes
    unwatched: list[bytes]
    stamps: Stamps  # for the selected paths that git did not vouch for
    keys: list[bytes]  # one per section
    ends: list[bytes]  # the sort key of each section's last path, except for the final section
    groups: Groups  # the summary of the index

    def following(self, index: int, entries: IndexEntries) -> LastWalk:
        """Return a copy of this record that is updated for a new git index, for example after a commit.

        The record has one cache key for each section of the file listing. If a section's index entries have changed,
        its key is cleared, so that the next walk examines that section again.
        """
        keys = self.keys.copy()
        for _, (first, last) in self.groups.items() ^ entries.groups.items():
            for number in range(self.section_of(first), self.section_of(last + b"\0") + 1):  # as in `unchanged`
                keys[number] = b""
        return replace(self, index=index, unwatched=entries.unwatched, keys=keys, groups=entries.groups)

    def section_of(self, path: bytes) -> int:
        return bisect_left(self.ends, position(path))

    def sections_below(self, directory: bytes) -> range:
        return range(self.section_of(directory), self.section_of(directory + b"\1") + 1)

    def unchanged(self, stamps: Stamps) -> set[int]:
        """Return the indexes of the directory sections that have not changed since the last walk."""
        numbers = set(range(len(self.keys)))
        for path in {path for path, _ in stamps.items() ^ self.stamps.items()}:
            modes = {one.get(path, (0, 0))[0] for one in (stamps, self.stamps)}
            is_other_directory = len(modes) > 1 and any(map(stat.S_ISDIR, modes))  # it may be unreadable now
            first, last = self.section_of(path), self.section_of(path + (b"\1" if is_other_directory else b"\0"))
            numbers.difference_update(range(first, last + 1))  # also the next section, if the path ended its own
        return numbers


@dataclass(frozen=True, kw_only=True)
class Candidates:
    """The paths that may be sent, together with git's report of which of those paths have changed.

    Raises DirectoryError.
    """

    survey: DirectoryScan
    comparison: Comparison
    files: set[bytes]
    directories: set[bytes]
    takes: Callable[[Found], bool]

    def index(self, racy_ns: int) -> int | None:
        """Return a fingerprint of git's index.

        Return None if the index cannot be used to detect unchanged files, for example because it was modified less
        than `racy_ns` nanoseconds before the scan began.
        """
        with suppress(OSError):
            status = os.stat(git.index_of(self.survey.place))
            if status.st_ctime_ns < self.survey.began_ns - racy_ns and self._is_compared:
                return hash(STAMP(status))
        return None

    @cached_property
    def _is_compared(self) -> bool:
        return bool(self.comparison.head) and git.compares_ctimes(self.survey.place)

    def unvouched(self, unwatched: Iterable[bytes]) -> set[bytes]:
        """Return the paths that must be checked with `lstat`, because git cannot confirm that they are unchanged.

        Blocks until git's comparison has finished.
        """
        known, files = self.survey.known, self.files
        inner = under((top.rstrip(b"/") for top in known.submodules), files)
        paths = self.directories.union(files - known.tracked, inner, files.intersection(unwatched))
        return paths.union(files.intersection(self.comparison.changed()))

    def look_at(self, paths: Iterable[bytes], top: int) -> Stamps:
        found = []
        for path in paths:
            with suppress(OSError):
                found.append(Found(path, top, path, os.lstat(path, dir_fd=top)))
        return stamps_of(filter(self.takes, found))

    def count(self, unvouched: set[bytes], stamps: Stamps) -> int:
        """Return the number of files and directories that a complete directory walk is expected to find."""
        return len(self.files) - len(unvouched & self.files) + len(stamps)


def stamps_of(found: Iterable[Found]) -> Stamps:
    return {one.path: (one.status.st_mode, hash(STAMP(one.status))) for one in found}


prepare(LastWalk)
