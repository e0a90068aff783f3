"""Accesses the git repository that a pool works on, which may be a bare repository or a worktree.

Only the repository's objects and branches are used.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import IO

from zenmesh.common.manifest import MIB, shown
from zenmesh.files.git import git
from zenmesh.files.trees.errors import DirectoryError

FETCH_BYTES = 256 * MIB  # a fetch's resource limits allow for a file of this size


class OwnRepository:
    """Runs git on the repository at `top`, never on an enclosing repository. All methods raise DirectoryError."""

    def __init__(self, top: Path) -> None:
        inner = top / ".git"
        if not os.path.lexists(inner) and not os.path.isfile(top / "HEAD"):
            what = "is not the root of a git repository" if os.path.isdir(top) else "does not exist"
            raise DirectoryError(f"{top} {what}")
        self.top = top
        self.variables = {
            "GIT_DIR": str(inner if os.path.lexists(inner) else top),
            "GIT_NO_REPLACE_OBJECTS": "1",
            "GIT_TERMINAL_PROMPT": "0",
        }

    def run(self, *arguments: str, stdin: bytes = b"", may_fail: bool = False) -> bytes:
        """Run git and return its output."""
        codes = (0, 1, 128) if may_fail else (0,)
        return git.run(self.top, *arguments, stdin=stdin, codes=codes, variables=self.variables).stdout

    def write_objects(self, ids: list[bytes], file: IO[bytes]) -> None:
        """Write objects to `file`, as `git cat-file --batch` prints them."""
        git.run(self.top, "cat-file", "--batch", stdin=b"\n".join([*ids, b""]), variables=self.variables, stdout=file)

    def commit_of(self, name: str) -> str:
        """Resolve `name` to a commit ID, or return "" if there is no such commit."""
        return self.run("rev-parse", "-q", "--verify", f"{name}^{{commit}}", may_fail=True).decode().strip()

    def is_ancestor(self, commit: str, other: str) -> bool:
        """Return True if `commit` is an ancestor of the commit `other`, or is the same commit."""
        return not self.run("rev-list", "-1", commit, f"^{other}", "--")

    def merge_base(self, one: str, other: str) -> str:
        """Return the merge base of two commits, or "" if there is none."""
        return self.run("merge-base", one, other, may_fail=True).decode().strip()

    def tree_of(self, commit: str) -> str:
        """Return the ID of a commit's tree."""
        return self.run("rev-parse", f"{commit}^{{tree}}").decode().strip()

    def tip(self, branch: str) -> str:
        """Return the commit ID at the tip of `branch`, which may be a local branch, a remote branch or a full ref."""
        for ref in [branch] if branch.startswith("refs/") else [f"refs/heads/{branch}", f"refs/remotes/{branch}"]:
            if found := self.run("show-ref", "--verify", "--hash", ref, may_fail=True):
                return found.decode().strip()
        raise DirectoryError(f"{self.top} has no branch {shown(os.fsencode(branch))}")

    def fetch(self, branch: str, ref: str) -> None:
        """Fetch the remote's version of `branch` into `ref`, without updating any other ref.

        In particular, remote-tracking refs such as origin/main are left alone. Updating those refs would make
        `git push --force-with-lease` assume that the owner has already seen the fetched commits.
        """
        remote, source = self._upstream(branch)
        only = "--refmap=", "--no-tags", "--no-prune", "--no-write-fetch-head", "--no-recurse-submodules"
        variables = self.variables | {"SSH_ASKPASS_REQUIRE": "force", "SSH_ASKPASS": "false"}  # never prompt
        arguments = "fetch", "--quiet", *only, "--", remote, f"+{source}:{ref}"
        git.run(self.top, *arguments, variables=variables, limited=True, size=FETCH_BYTES)

    def _upstream(self, branch: str) -> tuple[str, str]:
        """Return the remote that a branch tracks, and the branch's ref on that remote."""
        remotes = os.fsdecode(self.run("remote")).split()
        tracked = "for-each-ref", "--format=%(upstream:remotename) %(upstream:remoteref)", f"refs/heads/{branch}"
        remote, _, source = os.fsdecode(self.run(*tracked)).strip().partition(" ")
        if remote in remotes:
            return remote, source
        remote, _, name = branch.partition("/")
        if remote in remotes:
            return remote, f"refs/heads/{name}"
        if "origin" in remotes:
            return "origin", f"refs/heads/{branch}"
        raise DirectoryError(f"{self.top} has no remote for branch {shown(os.fsencode(branch))}")

    def default_branch(self) -> str:
        """Return the repository's default branch.

        The checked-out branch is used only as a last resort, since it may contain private work.
        """
        remote = self.run("symbolic-ref", "-q", "refs/remotes/origin/HEAD", may_fail=True).strip()
        current = self.run("symbolic-ref", "-q", "HEAD", may_fail=True).strip()
        names = remote.removeprefix(b"refs/remotes/origin/"), b"main", b"master", current.removeprefix(b"refs/heads/")
        for name in map(os.fsdecode, filter(None, names)):
            if self.commit_of(f"refs/heads/{name}"):
                return name
        raise DirectoryError(f"{self.top} has no default branch with any commits: specify a branch with --base")
