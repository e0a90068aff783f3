"""Read file versions from a user's repository, as git stores them. All functions may raise DirectoryError."""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence
from functools import cache
from pathlib import Path

from zenmesh.common.manifest import Kind
from zenmesh.files.git import git
from zenmesh.files.git.building import lines_of
from zenmesh.files.git.commits import KINDS
from zenmesh.files.trees.blobs import Blob

PATHS_A_CALL = 100


def versions_in(place: Path, tree: str, paths: Collection[bytes]) -> dict[bytes, Blob]:
    """Return the contents of each of `paths` that exists in a commit or tree, as blobs that are read on demand."""

    def blob(kind: Kind, size: bytes, name: bytes) -> Blob:
        return Blob(kind, int(size), cache(lambda: [git.run(place, "cat-file", "blob", name.decode()).stdout]))

    found = {}
    for names in pathspecs(paths if tree else ()):
        for row in git.names(git.run(place, "ls-tree", "-l", "-z", tree, "--", *names).stdout):
            about, _, path = row.partition(b"\t")
            mode, _, name, size = about.split()
            if mode in KINDS:
                found[path] = blob(KINDS[mode], size, name)
    return found


def changed_between(place: Path, old: str, new: str) -> list[bytes]:
    """Return the paths below the directory `place` that differ between two commits or trees."""
    return git.names(git.run(place, "diff-tree", "-r", "-z", "--name-only", "--relative", old, new).stdout)


def with_lost_lines(place: Path, commits: Sequence[str], last: str) -> set[bytes]:
    """Return the files that have lost lines: lines added by one of `commits` but missing from the tree `last`."""
    found = set[bytes]()
    for commit in commits:
        options = "-r", "-z", "-c", "--root", "--no-commit-id", "--name-only"
        paths = set(git.names(git.run(place, "diff-tree", *options, commit).stdout)) - found
        if paths := paths.intersection(changed_between(place, commit, last)):
            parents = git.run(place, "rev-parse", f"{commit}^@").stdout.decode().split()
            own, *others = (versions_in(place, tree, paths) for tree in (commit, last, *parents))
            found |= {path for path in own if lines_of(own[path]) - lines_of(*(one.get(path) for one in others))}
    return found


def pathspecs(paths: Collection[bytes]) -> list[list[str]]:
    """Convert paths to literal git pathspecs, in groups that fit on a command line."""
    names = [f":(literal){os.fsdecode(path)}" for path in paths]
    return [names[at : at + PATHS_A_CALL] for at in range(0, len(names), PATHS_A_CALL)]
