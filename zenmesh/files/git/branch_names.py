"""Validate a branch that zenmesh is about to write, rejecting everything that `git branch -f` would reject.

`git branch -f` itself is unsuitable: it overwrites a branch that has moved in the meantime, and git 2.34 checks only
one worktree. Callers should repeat the validation immediately before running `git update-ref --no-deref`, which
refuses to update a moved or locked branch.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from zenmesh.codes import Code, Coded
from zenmesh.common.manifest import shown
from zenmesh.files.git import git
from zenmesh.files.trees.errors import DirectoryError
from zenmesh.files.trees.paths import parents

# The files in which each worktree records the branches that it will return to or move. No git command prints them.
_IN_USE = {
    "rebase-merge/head-name": "is being rebased",
    "rebase-apply/head-name": "is being rebased",
    "rebase-merge/update-refs": "will be updated by a rebase in progress",
    "BISECT_START": "is being bisected",
}


def check_name(
    directory: Path, name: str, advice: str, *, may_exist: bool, variables: Mapping[str, str] | None = None
) -> bool:
    """Check that the branch `name` can be written, and return True if it already exists.

    Raises DirectoryError if it cannot be written. If the name is valid but unavailable, the error message includes
    `advice`.
    """

    def ask(*arguments: str) -> bytes:
        return git.run(directory, *arguments, codes=(0, 1), variables=variables).stdout.removesuffix(b"\n")

    own, ref = os.fsencode(name), f"refs/heads/{name}"
    is_plain = not name.startswith("-") and name not in ("HEAD", "@") and "\0" not in name
    if not is_plain or ask("check-ref-format", "--normalize", ref) != os.fsencode(ref):
        raise DirectoryError(f"'{shown(own)}' is not a valid branch name")
    taken = ask("for-each-ref", "--format=%(refname:strip=2)", "refs/heads").splitlines()
    if clash := next((other for other in taken if own in parents(other) or other in parents(own)), None):
        raise DirectoryError(
            Coded(
                Code.BRANCH_TAKEN,
                f"cannot create branch {shown(own)} because its name conflicts with branch {shown(clash)}: {advice}",
            )
        )
    if own in taken and not may_exist:
        why = "already exists"
    elif target := ask("symbolic-ref", "--quiet", ref):
        why = f"is a symbolic ref to {shown(target)}"
    elif os.fsencode(f"branch {ref}") in ask("worktree", "list", "--porcelain").splitlines():
        why = "is checked out"
    else:
        why = _use_of(own, directory / os.fsdecode(ask("rev-parse", "--git-common-dir")))
    if why:
        raise DirectoryError(Coded(Code.BRANCH_TAKEN, f"branch {shown(own)} {why}: {advice}"))
    return own in taken


def _use_of(name: bytes, common: Path) -> str:
    """Describe how one of the repository's worktrees is using the branch `name`, or return "" if none is.

    `common` is the repository's common git directory.
    """
    for worktree in (common, *common.glob("worktrees/*")):
        for file, use in _IN_USE.items():
            with suppress(OSError):
                if name in (
                    line.removeprefix(b"refs/heads/") for line in (worktree / file).read_bytes().splitlines()
                ):
                    return use
    return ""
