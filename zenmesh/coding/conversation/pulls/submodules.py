"""Moves submodules to the commits that a pull request records, like `git submodule update --recursive`.

Submodules that are not checked out are skipped, because cloning one would use a URL that the pull request's author
can choose. Missing commits are fetched from the remote that the submodule already has.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from zenmesh.coding.conversation.pulls.programs import Programs
from zenmesh.common.manifest import shown
from zenmesh.errors import OperationFailed, UsageError
from zenmesh.files.git import git
from zenmesh.files.git.checkout_check import check_checkout
from zenmesh.files.git.hooks import changed_program
from zenmesh.files.git.versions import changed_between
from zenmesh.files.trees.errors import names_of

_FETCH = "fetch", "--quiet", "--no-tags", "--no-write-fetch-head", "--no-recurse-submodules"


@dataclass(frozen=True, slots=True)
class SubmoduleUpdate:
    """A planned move of the submodule at `path` from the commit `old` to the commit `new`."""

    path: bytes
    old: str
    new: str

    def check(self, top: Path) -> None:
        """Raise ZenmeshError if the update would overwrite the user's work, or change a program that git runs."""
        place, name = top / os.fsdecode(self.path), f"the submodule {shown(self.path)}"
        paths = changed_between(place, self.old, self.new)
        if change := changed_program(top, [b"/".join((self.path, path)) for path in paths]):
            raise UsageError(
                f"nothing was checked out: {name} changes {change}. Review that change, then check it out with git"
            )
        check_checkout(place, paths, [self.new], name)
        edited = git.names(git.run(place, "diff", "-z", "--name-only", "--ignore-submodules", "HEAD", "--").stdout)
        if overwritten := set(edited).intersection(paths):
            raise UsageError(
                f"cannot update {name}: you have uncommitted changes in {names_of(overwritten)}. "
                "Commit or stash them first"
            )


def submodule_commits(place: Path, commit: str) -> dict[bytes, str]:
    """Map the path of each submodule to the submodule commit ID that is recorded in `commit`."""
    rows = (row.partition(b"\t") for row in git.names(git.run(place, "ls-tree", "-r", "-z", commit).stdout))
    return {path: entry.split()[2].decode() for entry, _, path in rows if entry.startswith(b"160000 ")}


def plan_updates(
    programs: Programs, before: Mapping[bytes, str], after: Mapping[bytes, str], prefix: bytes = b""
) -> Iterator[SubmoduleUpdate]:
    """Yield the updates needed to move each submodule to its commit in `after`, fetching that commit first.

    `before` and `after` map each submodule's path to the commit that the parent repository records for it, before and
    after the checkout. A submodule with unpushed commits is never moved: it is skipped if `before` and `after` record
    the same commit for it, and otherwise UsageError is raised. Other failures raise ZenmeshError.
    """
    for name, new in after.items():
        path = prefix + name
        place = programs.top / os.fsdecode(path)
        if name not in before or place.is_symlink() or not (place / ".git").exists():
            continue
        if not (old := git.commit_of(place, "HEAD")):
            continue
        if old != new:
            _fetch(programs, path, new)
            known = "--ignore-missing", old, "--not", new, before[name], "--remotes", "--"
            if git.run(place, "rev-list", "-1", *known).stdout:
                if before[name] == new:
                    continue
                raise UsageError(
                    f"cannot update the submodule {shown(path)}: it has unpushed commits. "
                    "Push them, or keep them on a branch and run `git submodule update`"
                )
            yield SubmoduleUpdate(path, old, new)
        yield from plan_updates(programs, submodule_commits(place, old), submodule_commits(place, new), path + b"/")


def _fetch(programs: Programs, path: bytes, commit: str) -> None:
    place = programs.top / os.fsdecode(path)
    try:
        if not git.commit_of(place, commit):
            programs.git(*_FETCH, place=place)
        if not git.commit_of(place, commit):  # it is on no branch
            programs.git(*_FETCH, "origin", commit, place=place)
    except OperationFailed as error:
        raise OperationFailed(f"cannot fetch commit {commit[:12]} of the submodule {shown(path)}: {error}") from error
