"""Reads the user's git activity since a turn was sent: branch switches, commits and uncommitted edits."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from zenmesh.common.manifest import shown
from zenmesh.files.borrower import origins
from zenmesh.files.git import git
from zenmesh.files.git.versions import pathspecs
from zenmesh.files.trees.blobs import Blob

# The files that git keeps in a worktree's own directory while a command waits for the user.
_UNFINISHED = {
    "rebase-merge": "rebase",
    "rebase-apply": "rebase",
    "MERGE_HEAD": "merge",
    "CHERRY_PICK_HEAD": "cherry-pick",
    "REVERT_HEAD": "revert",
}
_RENAMED = re.compile(rb"^Branch: renamed refs/heads/(\S+) to ", re.MULTILINE)


class Switch(NamedTuple):
    """A branch switch: the branch from which a turn was sent, and the branch that is checked out now.

    An empty name stands for a detached HEAD.
    """

    was: str
    now: str


def branch_text(name: str) -> str:
    """Describe a branch for display: "branch NAME" with the name escaped, or "a detached HEAD" if `name` is empty."""
    return f"branch {shown(os.fsencode(name))}" if name else "a detached HEAD"


def current_branch(place: Path) -> str:
    """Return the branch that is checked out or being rebased, or an empty string."""
    if name := git.branch_of(place):
        return name
    for file in _own_directory(place).glob("rebase-*/head-name"):
        if (ref := os.fsdecode(file.read_bytes().strip())).startswith("refs/heads/"):
            return ref.removeprefix("refs/heads/")
    return ""


def names_of(place: Path, branch: str) -> set[str]:
    """Return a branch's current name, and any earlier names that it had before being renamed with `git branch -m`."""
    options = "--no-show-signature", "--walk-reflogs", "--format=%gs", "--grep-reflog=^Branch: renamed"
    log = git.run(place, "log", *options, f"refs/heads/{branch}", "--", codes=(0, 128)).stdout if branch else b""
    return {branch, *map(os.fsdecode, _RENAMED.findall(log))}


def switch_since(task: str, sent: bytes, place: Path) -> Switch | None:
    """Return the branch switch that has happened since `task` was sent.

    Return None if there was none, or if the task's branch is unknown.
    """
    if (was := origins.branch_of(task, sent)) is None:
        return None
    now = current_branch(place)
    return None if was == now or was in names_of(place, now) else Switch(was, now)


def unfinished_command(place: Path) -> str:
    """Return the git command that is waiting for `--continue` or `--abort`, or an empty string."""
    own = _own_directory(place)
    return next((command for name, command in _UNFINISHED.items() if (own / name).exists()), "")


def uncommitted(place: Path, known: git.ListedPaths, tree: str = "") -> set[bytes]:
    """Return the paths whose working tree files differ from `tree`, which defaults to HEAD.

    Ignored files do not count.
    """
    if not git.commit_of(place, "HEAD"):
        return known.tracked | known.untracked
    options = "-z", "--name-only", "--no-renames", "--relative", "--ignore-submodules"
    return known.untracked.union(git.names(git.run(place, "diff", *options, tree or "HEAD", "--").stdout))


def once_committed(place: Path, since: str, versions: Mapping[bytes, Blob]) -> set[bytes]:
    """Return the paths whose version in `versions` appears in some commit between `since` and HEAD."""
    options = "--no-show-signature", "-z", "--format=", "--raw", "--no-abbrev", "--no-renames", "--relative"
    found = set[bytes]()
    for names in pathspecs(versions):
        rows = git.names(git.run(place, "log", *options, f"{since}..HEAD", "--", *names, codes=(0, 128)).stdout)
        pairs = zip(rows[::2], rows[1::2], strict=True)
        found.update(path for row, path in pairs if row.split()[3] == git.id_of(versions.get(path)))
    return found


def _own_directory(place: Path) -> Path:
    return place / os.fsdecode(git.run(place, "rev-parse", "--git-dir").stdout.removesuffix(b"\n"))
