"""Finds the user's `pre-push` hook, and determines which of the agent's changed files the hook could execute."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Sequence
from pathlib import Path

from zenmesh.files.git import git
from zenmesh.files.git.hooks import configured_hooks, hooks_directory

_NAMES = "-z", "--name-only", "--no-renames"
_ONLY_LFS = re.compile(rb'#!/bin/sh\ncommand -v git-lfs .*\ngit lfs pre-push "\$@"\s*')


def has_hook(top: Path) -> bool:
    """Return True if `git push` would run a hook.

    The Git LFS hook does not count: `Push` uploads LFS files itself.
    """
    if configured_hooks(top, ["pre-push"]):
        return True
    file = hooks_directory(top) / "pre-push"
    try:
        return os.access(file, os.X_OK) and not _ONLY_LFS.fullmatch(file.read_bytes())
    except OSError:
        return True


def applied_files(top: Path, base: str, commits: Sequence[str], uncommitted: Collection[str]) -> list[str]:
    """Return the files that `commits` changed, if those changes appear to be present in the working tree.

    A change counts as present if the file is untracked, or if the file differs both from `base` and from its version
    before `commits`.

    `commits` is ordered oldest first. `uncommitted` lists the files in which the user had uncommitted edits. If the
    first commit changes only those files, it is assumed to be a snapshot of the user's edits and is ignored.
    """

    def listed(*arguments: str) -> set[str]:
        return set(map(os.fsdecode, git.names(git.run(top, *arguments).stdout)))

    def changed_by(some: Sequence[str]) -> set[str]:
        return listed("show", *_NAMES, "--no-show-signature", "--format=", "--root", "-c", *some, "--")

    if commits and changed_by(commits[:1]).issubset(uncommitted):
        commits = commits[1:]
    if not commits or git.run(top, "rev-parse", "--is-inside-work-tree").stdout.strip() != b"true":
        return []
    before = git.commit_of(top, f"{commits[0]}^") or base
    differing = listed("diff", *_NAMES, base, "--") & listed("diff", *_NAMES, before, "--")
    return sorted(changed_by(commits) & (differing | listed("ls-files", "-z", "--others", "--exclude-standard")))
