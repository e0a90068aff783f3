"""Rebases work onto the base branch, dropping the part that an earlier pull request has already merged.

This works for any merge method, including squash merges:

    fork - merged work - new work          the local commits
        \\- others - the squash - new work  the commits that are pushed

To isolate the new work, the merged work is applied to the fork point, and the result is compared with the last local
commit. That difference is then merged into the base branch. The same inputs always produce the same commits, so a
later update of the pull request only appends commits.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from zenmesh.coding.change_requests.commit_files import CommitFiles
from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.coding.change_requests.starting import AcceptedChange, squash_of
from zenmesh.coding.conversation.pulls.authorship import Change, normalized_lines
from zenmesh.coding.conversation.pulls.destination import Destination
from zenmesh.coding.conversation.pulls.notes import PushRecord
from zenmesh.coding.conversation.pulls.programs import SIGNING, Programs
from zenmesh.coding.conversation.pulls.work import Work
from zenmesh.errors import OperationFailed
from zenmesh.files.borrower.branch import LEFT
from zenmesh.files.borrower.merging import Fork, Merge
from zenmesh.files.git import git
from zenmesh.files.git.building import summary_of
from zenmesh.files.git.commit_writer import CommitWriter
from zenmesh.files.git.diffing import renames_in
from zenmesh.files.git.inert import inert
from zenmesh.files.git.versions import changed_between
from zenmesh.files.trees.blobs import Edit, Edits
from zenmesh.files.trees.errors import as_directory_error, names_of

_SEARCHED = 50  # how many commits of the work are tried as the end of a merged pull request
_PEOPLE = {
    "GIT_AUTHOR_NAME": "%an",
    "GIT_AUTHOR_EMAIL": "%ae",
    "GIT_AUTHOR_DATE": "@%ad",
    "GIT_COMMITTER_NAME": "%cn",
    "GIT_COMMITTER_EMAIL": "%ce",
    "GIT_COMMITTER_DATE": "@%cd",
}


@dataclass(frozen=True, slots=True)
class Rebased:
    """The result of a rebase.

    `tip` is its last commit, and `originals` maps each new commit to the one it was copied from.
    """

    tip: str
    originals: dict[str, str] = field(default_factory=dict)
    lacks_signature: bool = False  # git could not use the user's key


@dataclass(frozen=True, slots=True)
class _Merged:
    """A range of merged commits, `start..last`.

    `landed` is a commit on the base branch that already contains their changes.
    """

    start: str
    last: str
    landed: str
    original: str = ""  # the commit from which `last` was made


def without_merged(to: Destination, work: Work) -> Rebased:
    """Return the work with any already merged commits removed. No branch is modified. Raises ZenmeshError."""
    repository = OwnRepository(to.top)
    fork = repository.merge_base(to.base_commit, work.tip)
    # Do not rewrite commits that reviewers have already seen.
    if not fork or (to.open and (work.is_user_branch or not to.pushed.original)):
        return Rebased(work.tip)
    with as_directory_error(to.top), tempfile.TemporaryDirectory(prefix="zenmesh-") as scratch:
        return _Rebase(repository, to, work, fork, Path(scratch)).run()


class _Rebase:
    def __init__(self, repository: OwnRepository, to: Destination, work: Work, fork: str, scratch: Path) -> None:
        self._repository = repository
        self._to = to
        self._work = work
        self._fork = fork
        self._scratch = scratch
        self._writer = self._writer_with({})
        self._lacks_signature = False

    def run(self) -> Rebased:
        tip = self._work.tip
        merged = list(filter(None, [*map(self._noted, self._to.earlier), self._found()]))
        if not merged:
            return Rebased(tip)
        before = self._fork_with(merged)
        own = self._list("--no-merges", tip, f"^{self._to.base_commit}")
        new = self._after(merged, own)
        if new == own and before == self._writer.tree_of(self._fork):
            return Rebased(tip)
        self._check_submodules(before)
        conflicts: list[bytes] = []
        for onto in self._places(merged):
            final, conflicts = self._apply(before, tip, onto)
            if not conflicts:
                return self._replay(new or [tip], onto, final)
        raise OperationFailed(
            f"nothing was pushed: the earlier pull request is merged, and the work since then conflicts with "
            f"{self._to.base} in {names_of(conflicts)}. Pull {self._to.base}, and send another turn from there"
        )

    def _noted(self, pushed: PushRecord) -> _Merged | None:
        """Return the range of commits in an earlier push, if those commits have since been merged into the base
        branch.

        Return None if neither the git history nor the forge shows that they were merged.
        """
        repository = self._repository
        base = self._to.base_commit
        last = repository.commit_of(pushed.last or pushed.tips[-1])
        if not last:
            return None
        start = repository.merge_base(repository.commit_of(pushed.fork or self._fork) or self._fork, last)
        if not start or start == last:
            return None
        if repository.is_ancestor(last, base):
            return _Merged(start, last, last, pushed.original)
        landed = squash_of(repository, AcceptedChange("", "", last, start), base)
        if not landed and pushed.last and pushed.base == self._to.base:  # a reviewer has changed its lines
            landed = repository.commit_of(pushed.merged_in)
        return _Merged(start, last, landed, pushed.original) if landed else None

    def _found(self) -> _Merged | None:
        """Return the range of commits at the start of the work whose changes are already in the base branch.

        File contents are compared, so no record of the earlier push is needed.
        """
        base = self._to.base_commit
        options = "-z", "--format=", "--name-only", "--no-renames"
        changed = set(git.names(self._repository.run("log", *options, base, f"^{self._fork}", "--")))
        commits = self._list("--first-parent", f"-{_SEARCHED}", self._work.tip, f"^{base}") if changed else []
        for commit in reversed(commits):
            start = self._repository.merge_base(commit, base)
            paths = changed_between(self._to.top, start, commit) if start else []
            change = AcceptedChange("", "", commit, start)
            if paths and changed.issuperset(paths) and (landed := squash_of(self._repository, change, base)):
                return _Merged(start, commit, landed)
        return None

    def _fork_with(self, merged: list[_Merged]) -> str:
        """Return the tree of the commit at which the work left the base branch, with the changes in `merged` applied.

        `merged` lists the parts of the work that earlier pull requests have merged. Comparing the returned tree with
        the work's last commit therefore gives the changes that are not merged yet.
        """
        tree = self._writer.tree_of(self._fork)
        files = CommitFiles(self._repository, self._work.tip)
        for one in merged:
            if self._repository.is_ancestor(one.landed, self._fork):
                continue
            if self._repository.is_ancestor(one.last, self._work.tip):
                tree, _ = self._apply(one.start, one.last, tree)
            else:
                tree, _ = self._apply(one.start, one.last, tree, lambda path, edit: self._has_had(files, path, edit))
        return tree

    def _has_had(self, files: CommitFiles, path: bytes, edit: Edit) -> bool:
        """Return True if the branch being rebased contains `edit`, or contained it until the agent reverted it.

        `edit` is a change to `path` that was merged in an earlier pull request. If the branch never had that change,
        the rebase must not interpret its absence as a revert.
        """
        change = Change([edit.base], edit.result)
        authorship = self._work.authorship
        now = normalized_lines(files.get(path))
        if change.added:
            return bool(change.added & now or (authorship and change.added & authorship.removed(path)))
        if change.removed:
            return bool(change.removed - now or (authorship and change.removed & authorship.added(path)))
        return files.get(path) != edit.base

    def _after(self, merged: list[_Merged], commits: list[str]) -> list[str]:
        """Return `commits` without the leading commits that an earlier pull request has already merged.

        Commits are compared by their trees, so a merged commit is recognized even if it was recreated with a new ID.
        """
        ends = [end for one in merged for end in (one.last, one.original) if end]
        options = "--ignore-missing", "--format=%T", *ends, f"^{self._fork}"
        trees = self._repository.run("log", *options, "--").decode().split() if ends else []
        new = list(commits)
        while new and self._writer.tree_of(new[0]) in trees:
            del new[0]
        return new

    def _places(self, merged: list[_Merged]) -> list[str]:
        """Return the commits of the base branch that the new work can be rebased onto, in order of preference.

        1. The commit on which the open pull request is currently based, if there is one.
        2. The tip of the base branch.
        3. The commit that merged the earlier work. This is the fallback if the new work conflicts with later commits.
        """
        base = self._to.base_commit
        places = [self._to.pushed.fork if self._to.open else "", base, merged[-1].landed]
        return [
            place
            for place in dict.fromkeys(places)
            if place
            and self._repository.commit_of(place)
            and self._repository.is_ancestor(self._fork, place)
            and self._repository.is_ancestor(place, base)
        ]

    def _replay(self, commits: list[str], onto: str, final: str) -> Rebased:
        """Cherry-pick `commits` onto the commit `onto`, and return the result.

        The last commit always gets the tree `final`. A commit that conflicts is skipped, so its changes end up in the
        last commit.
        """
        paths = set(changed_between(self._to.top, onto, final))
        steps: dict[str, str] = {}
        tree = self._writer.tree_of(onto)
        for commit in commits:
            new, conflicts = self._apply(f"{commit}^", commit, tree, lambda path, _: path in paths)
            if commit == commits[-1]:
                new = final
            elif conflicts:
                continue
            if new != tree:
                steps[commit] = tree = new
        tip = onto
        originals = {}
        for commit, tree in steps.items():
            tip = self._copy(commit, tree, tip)
            originals[tip] = commit
        return Rebased(tip, originals, self._lacks_signature)

    def _copy(self, commit: str, tree: str, parent: str) -> str:
        fields = "%x00".join([*_PEOPLE.values(), "%B"])
        row = self._repository.run("log", "-1", "--date=raw", "--encoding=UTF-8", f"--format={fields}", commit, "--")
        *people, text = row.split(b"\0")
        message = text.decode(errors="replace").strip()
        if message.endswith(LEFT):  # this message also described the merged work
            message = f"{self._described(self._writer.tree_of(parent), tree)}\n\n{LEFT}"
        variables = dict(zip(_PEOPLE, map(os.fsdecode, people), strict=True))
        if (
            self._work.is_user_branch
            and self._writer.ask("config", "--bool", "--default=false", "commit.gpgSign") == "true"
        ):
            with suppress(OperationFailed):
                return self._signed(tree, parent, message, variables)
            self._lacks_signature = True
        return self._writer_with(variables).commit(tree, [parent], message)

    def _signed(self, tree: str, parent: str, message: str, people: dict[str, str]) -> str:
        programs = Programs(self._to.top, prompts=False, guarded=SIGNING)
        programs.set_variables(people)
        return programs.git("commit-tree", "--gpg-sign", "-p", parent, tree, stdin=f"{message}\n".encode()).strip()

    def _described(self, old: str, new: str) -> str:
        draft = self._work.drafts.commit(old, new) if self._work.drafts else ""
        return draft or inert(summary_of(changed_between(self._to.top, old, new)))

    def _apply(
        self, old: str, new: str, onto: str, keeps: Callable[[bytes, Edit], bool] = lambda *_: True
    ) -> tuple[str, list[bytes]]:
        """Apply the change between `old` and `new` to `onto`, using a three-way merge.

        Return the resulting tree and the conflicting paths. For those paths, the tree keeps the version from `onto`.
        """
        start = CommitFiles(self._repository, old)
        ours = CommitFiles(self._repository, onto)
        all_edits = start.edits_to(CommitFiles(self._repository, new))
        edits = {path: edit for path, edit in all_edits.items() if keeps(path, edit)}
        merge = Merge(Edits(edits, renames_in(edits)), ours, fork=Fork(start, lambda: start.edits_to(ours), _none))
        return self._writer.tree(onto, merge.writes), list(merge.conflicts)

    def _check_submodules(self, before: str) -> None:
        """Raise OperationFailed if the work updates a submodule, because `Merge` can only merge files."""
        rows = git.names(self._repository.run("diff-tree", "-r", "-z", before, self._work.tip))
        pairs = zip(rows[::2], rows[1::2], strict=True)
        if paths := [path for row, path in pairs if b"160000" in row.removeprefix(b":").split()[:2]]:
            raise OperationFailed(
                "nothing was pushed: the earlier pull request is merged, and the branch updates the submodule"
                f" {names_of(paths)}. Rebase your new commits onto {self._to.base} with git"
            )

    def _list(self, *revisions: str) -> list[str]:
        return self._repository.run("rev-list", "--topo-order", "--reverse", *revisions, "--").decode().split()

    def _writer_with(self, people: dict[str, str]) -> CommitWriter:
        variables = self._repository.variables | people
        return CommitWriter(self._to.top, b"", self._scratch, exact=True, variables=variables)


def _none(_: object) -> dict[bytes, str]:
    """A file filter that accepts every file. The commits being rebased have already been filtered."""
    return {}
