"""Uses git's history and reflogs to tell a shared branch, such as `develop`, from one of the user's own."""

from __future__ import annotations

import os
from pathlib import Path

from zenmesh.files.git import git

REFLOG_ENTRIES = 500  # how many reflog entries are read


def is_shared(top: Path, branch: str, commit: str, base: str, *, is_open: bool) -> bool:
    """Return True if the remote `branch`, whose tip is `commit`, is shared with other people.

    A branch is shared if somebody other than the user wrote any of its commits that are not in `base`. If the branch
    was pushed from this clone, fewer commits are examined:

    - Commits that are also on other remote branches are ignored, since this branch may have started from one of them.
    - If the branch has an open pull request (`is_open`), only its first commit is examined.

    Raises DirectoryError.
    """
    authors = _authors(top, commit, "--not", base)
    if _has_pushed(top, branch):
        authors = _authors(top, commit, "--not", base, f"--exclude=*/{branch}", "--remotes") or authors
        if is_open:
            authors = authors[:1]
    elif not authors:
        return True
    identity = _ask(top, "var", "GIT_AUTHOR_IDENT").lower()
    return any(f"<{author}>" not in identity for author in authors)


def earlier_tips(top: Path, branch: str) -> list[str]:
    """Return the commits in a local branch's reflog."""
    return _ask(
        top, "rev-list", "--walk-reflogs", f"--max-count={REFLOG_ENTRIES}", f"refs/heads/{branch}", "--"
    ).split()


def _authors(top: Path, *revisions: str) -> list[str]:
    """Return the email address of each commit's author, oldest first."""
    return _ask(top, "log", "--reverse", "--topo-order", "--format=%ae", *revisions, "--").lower().splitlines()


def _has_pushed(top: Path, branch: str) -> bool:
    refs = _ask(top, "for-each-ref", "--format=%(refname)", f"refs/remotes/*/{branch}").splitlines()
    options = "--walk-reflogs", "-1", "--format=%H", "--grep-reflog=^update by push"
    return any(_ask(top, "log", *options, ref, "--") for ref in refs)


def _ask(top: Path, *arguments: str) -> str:
    return os.fsdecode(git.run(top, *arguments, codes=(0, 128)).stdout)
