"""Start and inspect a merge in the user's working tree, so that an agent can resolve its conflicts.

The user's git performs the merge, the agent edits the conflicting files, and a commit concludes the merge. The agent
therefore needs no git history.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Container
from pathlib import Path

from zenmesh.files.borrower.switching import unfinished_command
from zenmesh.files.borrower.working_tree import WorkingTree
from zenmesh.files.git import git
from zenmesh.files.git.checkout_check import check_checkout
from zenmesh.files.git.commit_writer import CommitWriter, missing_identity, plain_message
from zenmesh.files.git.versions import changed_between
from zenmesh.files.trees.errors import DirectoryError, names_of

_OPTIONS = "--quiet", "--no-ff", "--no-commit", "--no-squash", "--no-autostash", "--no-overwrite-ignore"


def start_merge(top: Path, commit: str, name: str) -> list[str]:
    """Start merging `commit` into the current branch, and return the conflicting files. Raises DirectoryError.

    `name` identifies the commit in the merge message. This is idempotent: if that merge is already in progress,
    nothing changes. `git merge --abort` undoes it.
    """
    if merge_heads(top) != [commit]:
        if command := unfinished_command(top):
            raise DirectoryError(f"{name} was not merged: finish your {command} first, or abort it")
        check_checkout(top, merged_paths(top, "HEAD", commit), [commit], name)
        message = f"Merge {name} into {git.branch_of(top) or 'HEAD'}"
        done = git.run(
            top, "merge", *_OPTIONS, "-m", message, commit, codes=(0, 1, 2, 128), variables=missing_identity(top)
        )
        if done.returncode and not merge_heads(top):
            why = " ".join(plain_message(done.stderr).split())
            raise DirectoryError(f"{name} was not merged. git says: {why}")
    return list(map(os.fsdecode, unmerged(top)))


def merged_paths(top: Path, ours: str, theirs: str) -> list[bytes]:
    """Return the paths that merging `theirs` into `ours` may write."""
    forks = git.run(top, "merge-base", "--all", ours, theirs, codes=(0, 1)).stdout.decode().split()
    differing = set(changed_between(top, ours, theirs))
    paths = [path for fork in forks for path in changed_between(top, fork, theirs) if path in differing]
    # If one side has renamed a directory, git also moves the other side's new files, to paths that neither side has.
    tree = merged_tree(top, ours, theirs)
    return [*paths, *changed_between(top, ours, tree)] if tree else paths


def merged_tree(top: Path, *commits: str) -> str:
    """Return the tree that git produces by merging `commits`, including any conflict markers.

    Return "" for an octopus merge, for unrelated commits, and before git 2.38.
    """
    done = git.run(top, "merge-tree", "--write-tree", *commits, codes=(0, 1, 128, 129))
    return done.stdout.partition(b"\n")[0].decode() if done.returncode in (0, 1) else ""


def merge_heads(place: Path) -> list[str]:
    """Return the commits that the user is merging."""
    file = git.path_in_git(place, "MERGE_HEAD")
    return file.read_text().split() if file.exists() else []


def unmerged(place: Path) -> list[bytes]:
    """Return the paths that have merge conflicts anywhere in the repository, relative to the directory `place`."""
    rows = git.names(git.run(place, "ls-files", "-z", "--unmerged", ":/").stdout)
    return sorted({row.partition(b"\t")[2] for row in rows})


class OwnMerge:
    """The user's in-progress git merge in the working tree `disk`.

    `resolved` lists the paths that git still marks as conflicting. Their working-tree versions are assumed to be the
    resolutions. `tree` is the ID of a tree that combines those versions with the rest of the index.
    """

    def __init__(self, disk: WorkingTree, writer: CommitWriter) -> None:
        place = disk.directory
        self.heads = merge_heads(place)
        self.resolved = unmerged(place)
        if outside := [path for path in self.resolved if path.startswith(b"../")]:
            raise _not_added(outside)
        self.tree = writer.tree(_merged_cleanly(place, self.resolved), {one: disk.get(one) for one in self.resolved})
        file = git.path_in_git(place, "MERGE_MSG")
        text = file.read_bytes() if file.exists() else b"Merge"
        self.message = plain_message(git.run(place, "stripspace", "--strip-comments", stdin=text).stdout)

    def check_resolved_by(self, agents: Container[bytes]) -> None:
        """Raise DirectoryError unless the agent changed every conflicting file.

        `agents` lists the files that the agent changed. Looking for conflict markers is not enough, because some
        conflicts leave none.
        """
        if others := [path for path in self.resolved if path not in agents]:
            raise _not_added(others)


def _not_added(paths: list[bytes]) -> DirectoryError:
    return DirectoryError(
        f"nothing was committed: resolve the conflict in {names_of(paths)}, and `git add` the result"
    )


def _merged_cleanly(place: Path, conflicts: list[bytes]) -> str:
    """Return the ID of a tree that contains the index entries, except for the paths in `conflicts`."""
    with tempfile.TemporaryDirectory(prefix="zenmesh-") as scratch:
        variables = {"GIT_INDEX_FILE": str(shutil.copy2(git.index_of(place), scratch))}
        names = b"".join(path + b"\0" for path in conflicts)
        git.run(place, "update-index", "-z", "--force-remove", "--stdin", stdin=names, variables=variables)
        return git.run(place, "write-tree", variables=variables).stdout.decode().strip()
