"""Find the starting commit for a task that depends on changes which the project's owner has accepted.

    the current base --------- a merge ---- a merge        the start
    the first accepted change -/           /
    the second accepted change -----------/

A change that is already in the base branch is skipped, whether the owner merged, rebased or squashed it. The merge
commits are created in the owner's repository, but are not on any branch. The same inputs always produce the same
commit.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from zenmesh.coding.change_requests.commit_files import CommitFiles
from zenmesh.coding.change_requests.commit_packing import exclusion_in
from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.coding.change_requests.proposal import MARK
from zenmesh.common.manifest import MIB, shown
from zenmesh.files.borrower.admission import unsafe
from zenmesh.files.borrower.merging import Fork, Merge, Writes
from zenmesh.files.git.commit_writer import CommitWriter
from zenmesh.files.git.diffing import renames_in
from zenmesh.files.trees.blobs import Edits
from zenmesh.files.trees.errors import UnusableChange, as_directory_error, some

_SEARCHED = 20  # maximum number of base commits tested for being the squashed change
_PATHS = 100  # maximum number of a change's paths used to select those commits
_LINE_BYTES = 200  # maximum length of the text searched for, if more commits touch those paths


class AcceptedChange(NamedTuple):
    """An accepted change: the commit range `start..commit`. An empty `start` means the parent of `commit`.

    An `optional` change is skipped if its branch was deleted, or if it conflicts.
    """

    review: str
    branch: str
    commit: str
    start: str = ""
    optional: bool = False

    @property
    def below(self) -> str:
        return self.start or f"{self.commit}^"

    @property
    def label(self) -> str:
        return f"the accepted change {shown(os.fsencode(self.branch))}"


def lacking(repository: OwnRepository, tip: str, changes: Sequence[AcceptedChange]) -> list[AcceptedChange]:
    """Return the accepted changes that are not yet in the base branch, whose latest commit is `tip`.

    Raises UnusableChange if the owner has deleted a required change's branch without merging it.
    """
    landed, found = list[tuple[str, str]](), list[AcceptedChange]()
    for change in reversed(changes):  # a squash of the newest change also includes the earlier ones
        exists = repository.commit_of(change.commit)
        if exists and repository.is_ancestor(change.commit, tip):
            continue
        if exists and any(_landed_with(repository, change, later, landing) for later, landing in landed):
            continue
        if landing := _marked(repository, change, tip) or (exists and _stack_squash_of(repository, change, tip)):
            landed += [(change.commit, landing)] if exists else []
        elif exists and _is_on_a_branch(repository, change):
            found.append(change)
        elif not change.optional:
            raise UnusableChange(
                f"it needs {change.label}, but the owner has deleted that branch without merging it into the"
                " base branch. Request the change again, or run this task without the change"
            )
    return found[::-1]


def merged(repository: OwnRepository, tip: str, changes: Sequence[AcceptedChange]) -> str:
    """Return a commit that merges `changes` into `tip`. Raises UnusableChange on a conflict, or DirectoryError."""
    current = tip
    for change in changes:
        is_below = repository.commit_of(change.below) == current
        current = change.commit if is_below else _merge(repository, tip, current, change)
    return current


def mergeable(repository: OwnRepository, tip: str, changes: Sequence[AcceptedChange]) -> list[AcceptedChange]:
    """Return `changes` without the optional ones that conflict with `tip` or with the changes before them."""
    usable: list[AcceptedChange] = []
    for change in changes:
        with suppress(UnusableChange):
            if change.optional:
                merged(repository, tip, [*usable, change])
            usable.append(change)
    return usable


def has_moved(repository: OwnRepository, tip: str, start: str) -> bool:
    """Return True if `tip`, the base branch's latest commit, has changes that are not in the commit `start`."""
    if tip == start or repository.is_ancestor(tip, start):
        return False
    return repository.tree_of(tip) != repository.tree_of(start)


def _marked(repository: OwnRepository, change: AcceptedChange, *revisions: str) -> str:
    """Return a commit in `revisions` whose message has the trailer with the change's review ID, or "" if none does.

    This finds the change even after a rebase, and usually after a squash, because the trailer is preserved.
    """
    older = [f"^{change.below}"] if repository.commit_of(change.below) else []
    pattern = f"--grep=^ *{MARK}: {change.review}[[:space:]]*$"
    return repository.run("rev-list", "-1", "--basic-regexp", pattern, *revisions, *older, "--").decode().strip()


def _is_on_a_branch(repository: OwnRepository, change: AcceptedChange) -> bool:
    """Return True if the change still exists on a branch.

    Either a commit on any branch has the change's trailer, or the change's own branch still contains the edits.
    """
    if _marked(repository, change, "--branches", "--remotes"):
        return True
    branch = repository.commit_of(f"refs/heads/{change.branch}")
    return bool(branch and _stack_squash_of(repository, change, branch))


def _landed_with(repository: OwnRepository, change: AcceptedChange, later: str, landing: str) -> bool:
    """Return True if `change` was merged into the base branch as part of merging the commit `later`.

    `landing` is the commit on the base branch that resulted from that merge. The function returns True if `later` is
    built on top of `change`, unless the project's owner cherry-picked only `later`.
    """
    if not repository.is_ancestor(change.commit, later):
        return False
    undo = _edits_between(repository, change.commit, change.below)
    return not _contains(repository, landing, undo) or _contains(repository, later, undo)


def squash_of(repository: OwnRepository, change: AcceptedChange, tip: str) -> str:
    """Return the first commit on the base branch that contains all of the change's edits, or "" if there is none."""
    return next(_commits_containing(repository, _edits_of(repository, change), change.below, tip), "")


def _stack_squash_of(repository: OwnRepository, change: AcceptedChange, tip: str) -> str:
    """Like `squash_of`, but for a change that is stacked on other changes that are not ancestors of `tip`.

    Such a change can look merged when it is not. For example, if it only deletes a line that an earlier change in the
    stack added, a base branch with neither change also lacks that line. A commit is therefore returned only if it
    introduced the change's edits, or if it also contains the whole stack.
    """
    fork = repository.merge_base(change.commit, tip)
    if not fork or repository.is_ancestor(change.below, tip):
        return squash_of(repository, change, tip)
    edits, stack = _edits_of(repository, change), _edits_between(repository, fork, change.commit)
    for commit in _commits_containing(repository, edits, change.below, tip):
        if not (parent := repository.commit_of(f"{commit}^")) or not _contains(repository, parent, edits):
            return commit
    squashes = _commits_containing(repository, stack, fork, tip) if stack.edits else ()
    return next((commit for commit in squashes if _contains(repository, commit, edits)), "")


def _commits_containing(repository: OwnRepository, edits: Edits, below: str, tip: str) -> Iterator[str]:
    """Yield commits in the range `below..tip` that contain all of `edits`. Only likely commits are tested."""
    paths = [f":(literal){os.fsdecode(path)}" for path in list(edits.edits)[:_PATHS]]
    selection = "--reverse", tip, f"^{below}", "--", *paths
    touching = repository.run("rev-list", *selection).decode().split()
    tried = touching[:_SEARCHED]
    if len(touching) > _SEARCHED and (line := _changed_line(edits)):
        options = "--format=%H", "--no-patch", "--no-show-signature", "--no-textconv", "--no-follow"
        tried += repository.run("log", *options, f"-S{line}", *selection).decode().split()[:_SEARCHED]
    return (commit for commit in dict.fromkeys(tried + touching[-1:]) if _contains(repository, commit, edits))


def _changed_line(edits: Edits) -> str:
    """Return the start of the longest line that `edits` add to or remove from a text file, or "" if there is none."""
    longest = b""
    for edit in list(edits.edits.values())[:_PATHS]:
        old, new = (blob.read() if blob and blob.size <= MIB else b"" for blob in (edit.base, edit.result))
        if 0 not in old and 0 not in new:
            longest = max([longest, *sorted(set(old.splitlines()) ^ set(new.splitlines()))], key=len)
    return os.fsdecode(longest[:_LINE_BYTES])


def _contains(repository: OwnRepository, commit: str, edits: Edits) -> bool:
    return Merge(edits, CommitFiles(repository, commit)).is_empty


def _merge(repository: OwnRepository, tip: str, ours: str, change: AcceptedChange) -> str:
    """Merge the edits of `change` into the commit `ours`.

    Only the change's own edits are merged, so that content which the base branch has since removed is not
    reintroduced.
    """
    edits, files = _edits_of(repository, change), CommitFiles(repository, ours)
    base, is_private = CommitFiles(repository, change.below), exclusion_in(repository, tip)
    merge = Merge(edits, files, fork=Fork(base, lambda: base.edits_to(files), _refusals))
    # The owner's later edits to a private file must not follow it to a new name.
    moved = [
        path for path in edits.renames.values() if is_private(path) and files.get(path) != edits.edits[path].base
    ]
    if merge.conflicts or moved:
        names = some([shown(path) for path in sorted({*merge.conflicts, *moved} & edits.edits.keys())])
        raise UnusableChange(
            f"it needs {change.label}, which conflicts with the base or with another accepted"
            f" change{f' in {names}' if names else ''}. Run this task again after the owner has merged the changes"
        )
    with as_directory_error(repository.top), tempfile.TemporaryDirectory(prefix="zenmesh-") as scratch:
        variables = repository.variables | _signature(repository, ours, change.commit)
        writer = CommitWriter(repository.top, b"", Path(scratch), exact=True, variables=variables)
        tree = writer.tree(ours, merge.writes)
        if tree == writer.tree_of(change.commit) and repository.is_ancestor(ours, change.commit):
            return change.commit
        return writer.commit(tree, [ours, change.commit], f"Merge branch '{shown(os.fsencode(change.branch))}'")


def _refusals(writes: Writes) -> dict[bytes, str]:
    return {path: why for path, blob in writes.items() if (why := unsafe(path, blob))}


def _edits_of(repository: OwnRepository, change: AcceptedChange) -> Edits:
    return _edits_between(repository, change.below, change.commit)


def _edits_between(repository: OwnRepository, old: str, new: str) -> Edits:
    edits = CommitFiles(repository, old).edits_to(CommitFiles(repository, new))
    return Edits(edits, renames_in(edits))


def _signature(repository: OwnRepository, *parents: str) -> dict[str, str]:
    """Return git environment variables that set the author, committer and date of a merge commit.

    The values depend only on `parents`, so the commit is reproducible.
    """
    rows = repository.run("rev-list", "--no-walk", "--timestamp", *parents, "--").splitlines()
    parts = {
        "NAME": "zenmesh",
        "EMAIL": "zenmesh@localhost",
        "DATE": f"@{max(int(row.split()[0]) for row in rows)} +0000",
    }
    return {f"GIT_{role}_{part}": value for role in ("AUTHOR", "COMMITTER") for part, value in parts.items()}
