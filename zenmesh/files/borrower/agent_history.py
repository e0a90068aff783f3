"""Preserve the agent's merges and rebases when its commits are recreated for a branch or `/commit`.

Merge and rebase commits also contain other people's work. Any file that they take unchanged from the sent history is
copied into the new commit exactly as git stored it, bypassing the rules for the agent's files. For example, agents
may not add submodules, but a merge that omitted a teammate's new submodule would revert the teammate's work.
"""

from __future__ import annotations

import os
from collections.abc import Container, Iterable, Mapping
from functools import cache
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from zenmesh.codes import Code, Coded
from zenmesh.common.manifest import ManifestError
from zenmesh.files.borrower.branch_files import Changes
from zenmesh.files.borrower.history import was_sent
from zenmesh.files.borrower.other_work import other_work
from zenmesh.files.git import git
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.git.building import Step, lines_of
from zenmesh.files.git.commit_writer import Entries, plain_message
from zenmesh.files.git.commits import BASE, MODES, Commit, GitData, Sent, Work
from zenmesh.files.git.versions import versions_in
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.errors import Tell

_DELETED = b"000000 " + b"0" * 40


class _Original(NamedTuple):
    """A commit on the user's branch that a rebase has replayed."""

    id: str
    author: str
    message: str


def read_work(tree: BaseTree, result: bytes, place: Path, tell: Tell) -> tuple[GitData, Work]:
    """Read the agent's commits from a task's result.

    If the commits are invalid, warn the user and return an empty `Work`. All of the agent's changes are then squashed
    into a single commit.
    """
    try:
        data = tree.latest(result)
        work = data.work() or Work()
        known = {BASE}
        for commit in work.commits:
            _check_sent(set(commit.parents) - known, tree.record, place)
            known.update(commit.parents, [commit.id])
        _check_sent({work.commit_of(work.head), *other_work(work).values()} - known, tree.record, place)
    except ManifestError as error:
        tell(
            Coded(
                Code.LEFT_OUT,
                f"the agent's commits cannot be used, so their changes are squashed into one commit: {error}",
            )
        )
        return tree.git, Work()
    return data, work


def _check_sent(commits: Iterable[str], record: Sent | None, place: Path) -> None:
    if not all(was_sent(commit, record, place) for commit in commits):
        raise ManifestError("they are based on a commit that was not sent")


class AgentHistory:
    """The agent's commits up to `last`, as returned by `read_work`. Methods raise DirectoryError or ManifestError.

    Attributes:

    - `foundations`: the existing commits that the agent merged or rebased onto, except the commit that the user sent.
    - `theirs`: the changes between each of those commits and its merge base with the user's branch.
    - `replaced`: the commits on the user's branch that the agent's rebase replaced.
    """

    def __init__(self, record: Sent | None, place: Path, data: GitData, work: Work, last: str) -> None:
        self._place, self._data = place, data
        self._head = record.head if record and record.history else ""
        self._entries_between = cache(self._read_entries)
        self.last = last
        self.commits = work.leading_to(last)
        self.foundations = work.foundations_of(last)
        self.replaced: list[str] = []
        if last != BASE and all(one.parents and BASE not in one.parents for one in self.commits):
            self.replaced = self._git("rev-list", self._head, "--not", *self.foundations, "--").decode().split()
        self._originals = self._repeated()
        self._forks = {one: self._fork_of(one) for one in self.foundations}
        self.theirs = [self._entries_between(fork, one) for one, fork in self._forks.items()]

    def step(self, commit: Commit, message: str, changes: Changes, moved: Container[bytes] = ()) -> Step:
        """Return a `Step` that describes how to recreate the agent's `commit` with the given `changes`.

        `moved` contains the paths that the user's own commits have changed since the task was sent. If `commit` is a
        rebased copy of one of the user's commits, the step keeps the original author and message.
        """
        entries = {path: entry for path, entry in self.entries_of(commit).items() if path not in moved}
        own = {path: blob for path, blob in changes.items() if path not in entries}
        step = Step(commit.id, commit.parents, message, own, not commit.changes, entries)
        if original := self._originals.get(commit.id):
            return step._replace(message=original.message, author=original.author)
        return step

    def own_part(self, commit: Commit) -> Commit:
        """Return a copy of `commit` that contains only the changes that the agent wrote itself.

        Changes that a merge or rebase copied from existing commits are omitted.
        """
        entries = self.entries_of(commit)
        changes = tuple(one for one in commit.changes if one.path not in entries)
        submodules = tuple(one for one in commit.submodules if one[0].encode("latin-1") not in entries)
        return replace(commit, changes=changes, submodules=submodules)

    def entries_of(self, commit: Commit) -> Entries:
        """Return the tree entries that a commit copies unchanged from existing history.

        The entries can come from the user's branch, from a merged branch or, for a rebased commit, from the original
        commit.
        """
        sources = [self._entries_between(one, self._head) for one in self.foundations]
        if commit.parents[1:]:
            sources += self.theirs
        if original := self._originals.get(commit.id):
            sources.append(self._entries_between(original.id))
        found = _among({one.path: self._data.blob(one) for one in commit.changes}, sources)
        for name, tip in commit.submodules:
            path, entry = name.encode("latin-1"), f"160000 {tip}".encode()
            if any(source.get(path) == entry for source in sources):
                found[path] = entry
        return found

    def theirs_among(self, changes: Changes) -> Entries:
        """Return the subset of `changes` that the agent brought in from existing commits by merging or rebasing."""
        return _among(changes, self.theirs)

    def user_changes(self) -> Entries:
        """Return the changes on the user's branch since it diverged from the commits in `foundations`."""
        return {
            path: entry
            for fork in self._forks.values()
            for path, entry in self._entries_between(fork, self._head).items()
        }

    def is_public(self, path: bytes, blob: Blob) -> bool:
        """Return True if this version of a file is already in the git history that was sent to the agent.

        Also return True if the agent's rebase produced this version purely by combining lines from that history.
        """
        if not self._head:
            return False
        options = "-1", "-s", "--format=%H", "--ignore-missing", f"--find-object={git.id_of(blob).decode()}"
        if self._git("log", *options, self._head, *self.foundations, "--", f":(literal){os.fsdecode(path)}"):
            return True
        changers = [one.id for one in self._originals.values() if path in self._entries_between(one.id)]
        versions = [versions_in(self._place, one, [path]).get(path) for one in (*changers, *self.foundations)]
        has_its_kind = any(one and one.kind is blob.kind for one in versions)
        return bool(changers) and has_its_kind and lines_of(blob) <= lines_of(*versions)

    def _repeated(self) -> dict[str, _Original]:
        """Map each commit that the agent rebased to its original, matching them by author, date and message."""
        if not self.replaced:
            return {}
        options = "-z", "--no-mailmap", "--encoding=UTF-8", "--date=raw", "--format=%H%n%an <%ae> %ad%n%B"
        waiting = {}
        for row in git.names(self._git("log", *options, self._head, "--not", *self.foundations, "--")):
            id_, author, message = row.split(b"\n", 2)
            waiting[author, message.strip()] = _Original(id_.decode(), os.fsdecode(author), plain_message(message))
        found = {}
        for commit in self.commits:
            key = commit.author.encode("latin-1"), commit.message.encode("latin-1").strip()
            if key in waiting:
                found[commit.id] = waiting.pop(key)
        return found

    def _fork_of(self, foundation: str) -> str:
        """Return the merge base of the user's branch and the commit `foundation`.

        If there is no merge base, return the empty tree.
        """
        shared = git.run(self._place, "merge-base", self._head, foundation, codes=(0, 1)).stdout
        return (shared or self._git("hash-object", "-t", "tree", "--stdin")).decode().strip()

    def _read_entries(self, *commits: str) -> Entries:
        """Return the git tree entries that differ between two commits, or between one commit and its parent."""
        options = "-r", "-z", "--root", "--no-commit-id", "--ignore-submodules=none"
        rows = git.names(self._git("diff-tree", *options, *commits))
        return {path: b" ".join(row.split()[1:4:2]) for row, path in zip(rows[::2], rows[1::2], strict=True)}

    def _git(self, *arguments: str) -> bytes:
        return git.run(self._place, *arguments).stdout


def _among(changes: Mapping[bytes, Blob | None], sources: list[Entries]) -> Entries:
    found = Entries()
    for path, blob in changes.items():
        if known := [source[path] for source in sources if path in source]:
            entry = b"%s %s" % (MODES[blob.kind].encode(), git.id_of(blob)) if blob else _DELETED
            if entry in known:
                found[path] = entry
    return found
