"""Publishes the checked-out branch as a pull request.

If that branch is shared with others, its new commits are moved to a new branch first.
"""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

from zenmesh.client.submission import apply_id_of
from zenmesh.client.task import Task
from zenmesh.coding.change_requests.commit_files import CommitFiles
from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.coding.conversation.drafts import Drafts
from zenmesh.coding.conversation.pulls.authorship import Authorship
from zenmesh.coding.conversation.pulls.destination import PullRequestOptions
from zenmesh.coding.conversation.pulls.finding import Finder
from zenmesh.coding.conversation.pulls.pull import NothingNew, Pull, PullRequest, publish
from zenmesh.coding.conversation.pulls.sources import task_facts
from zenmesh.coding.conversation.pulls.work import Work
from zenmesh.coding.git.committing import check_commit
from zenmesh.errors import UsageError
from zenmesh.files import check_branch
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.git_files import GitFiles
from zenmesh.files.borrower.merging import Merge
from zenmesh.files.borrower.patch import Patch
from zenmesh.files.borrower.switching import uncommitted
from zenmesh.files.borrower.unchecked import differing_on_disk, tell_unchecked
from zenmesh.files.borrower.working_tree import working_tree
from zenmesh.files.git import git
from zenmesh.files.git.building import lines_of
from zenmesh.files.git.commit_writer import CommitWriter
from zenmesh.files.git.rules import under
from zenmesh.files.git.versions import changed_between, versions_in
from zenmesh.files.trees.blobs import Edits
from zenmesh.files.trees.errors import as_directory_error, names_of


class OwnBranch:
    """Prepares a pull request (`pull`) from the user's current branch, for the conversation of `task`.

    No branch is modified until `publish` is called. Raises ZenmeshError.
    """

    def __init__(self, task: Task, drafts: Drafts, options: PullRequestOptions) -> None:
        self._task, self._drafts, self._top = task, drafts, git.top_of(drafts.files.place)
        self._current, self._tip = check_commit(self._top), git.commit_of(self._top, "HEAD")
        if not self._tip:
            raise UsageError("your branch has no commits yet: use /commit first")
        to = Finder(self._top, task.info.get("conversation") or task.id, drafts.secrets, options).for_push()
        to.fetch()
        self._fork = self._git("merge-base", to.base_commit, self._tip) or to.base_commit
        with as_directory_error(self._top):
            edited = uncommitted(self._top, git.known_in(self._top))
            facts, turns = task_facts(task, self._unchecked(), to)
            removed = self._removed(edited)
        work = Work(
            self._tip,
            (),
            (),
            facts,
            is_user_branch=True,
            removed=removed,
            secrets=drafts.secrets,
            drafts=drafts,
            authorship=Authorship(self._top, turns, task._session.chunks()),
        )
        try:
            self.pull = Pull(to, work)
        except NothingNew:
            if merged := [one.url for one in to.earlier if one.merged_in and self._tip in one.tips]:
                raise UsageError(f"{merged[-1]} is merged, and {self._current} has no newer work") from None
            advice = "use /commit first"
            if to.default not in ("", to.base):  # the base may be the user's own branch, pushed under another name
                advice += f", or choose another base with `/pr {to.branch} {to.default}`"
            raise UsageError(
                f"{self._current} has no commits that are not in {to.target.name}/{to.base}: {advice}"
            ) from None
        self._edited_and_moved = edited.intersection(changed_between(self._top, self._tip, self.pull.tip))
        self._check_edits()
        self.news = self.pull.news()
        if edited:
            self.news.append(f"Your uncommitted changes are not pushed: {names_of(edited)}")
        if to.base == self._current != to.default and not (options.branch or to.open):
            self.news.append(f"{to.base} is a shared branch, so the pull request will target it from a new branch")
        if not to.is_start:
            back = f", and {to.base} will be reset to {self._fork[:8]}" if to.base == self._current else ""
            self.news.append(
                f"Your commits will be moved to the new branch {to.branch}, which will be checked out{back}"
            )

    def publish(self) -> PullRequest:
        to = self.pull.to
        if (git.branch_of(self._top), git.commit_of(self._top, "HEAD")) != (self._current, self._tip):
            raise UsageError("nothing was pushed, because your branch has changed in the meantime: run /pr again")
        if not to.is_start or self.pull.tip != self._tip:
            self._switch()
        (saved,) = publish([self.pull])
        if not self._git("config", f"branch.{to.local_branch}.remote"):
            self._git("config", f"branch.{to.local_branch}.remote", to.source.for_push)
            self._git("config", f"branch.{to.local_branch}.merge", f"refs/heads/{to.branch}")
        return saved

    def _switch(self) -> None:
        """Switch to the pull request's branch, keeping uncommitted changes."""
        to = self.pull.to
        if not to.is_start:
            check_branch(self._top, to.branch, to.owner)
        self._check_edits()
        merging = ["--merge"] if self._edited_and_moved else []
        options = "--quiet", "--no-track", "--no-recurse-submodules", "--no-overwrite-ignore", *merging
        git.run(self._top, "switch", *options, "--force-create", to.local_branch, self.pull.tip)
        origins.move_to_branch(apply_id_of(self._task.info), to.local_branch)
        # Reset the local base branch, or a later `git pull` would conflict with the squashed pull request.
        if to.base == self._current != to.local_branch:
            reason = f"zenmesh: moved to {to.branch}"
            self._git("update-ref", "-m", reason, f"refs/heads/{to.base}", self._fork, self._tip)

    def _check_edits(self) -> None:
        """Raise UsageError if the user's uncommitted changes conflict with new commits on the base branch."""
        if not self._edited_and_moved:
            return
        repository = OwnRepository(self._top)
        edits = CommitFiles(repository, self._tip).edits_to(CommitFiles(repository, self.pull.tip))
        with as_directory_error(self._top), working_tree(self._top) as disk:
            conflicts = Merge(Edits({path: edits[path] for path in self._edited_and_moved}), disk).conflicts
        if conflicts:
            raise UsageError(
                f"nothing was pushed: your branch must be rebased onto the current {self.pull.to.base}, which"
                f" conflicts with your uncommitted changes in {names_of(conflicts)}. Stash them with `git stash -u`"
            )

    def _removed(self, edited: set[bytes]) -> list[str]:
        """Return the files in `edited` for which the working tree reverts a change that was committed on this branch.

        For example, `/rewind` reverts the working tree but leaves the commits in place.
        """
        paths = sorted(edited.intersection(changed_between(self._top, self._fork, self._tip)))
        old, new = (versions_in(self._top, commit, paths) for commit in (self._fork, self._tip))
        with working_tree(self._top) as disk:
            return [
                os.fsdecode(path)
                for path in paths
                if disk.get(path) == old.get(path)
                or lines_of(new.get(path)) - lines_of(old.get(path), disk.get(path))
            ]

    def _unchecked(self) -> list[str]:
        """Return warnings about how the branch's last commit differs from the files on which the check passed."""
        task, files, remarks = self._task, self._drafts.files, list[str]()
        if task._checked is None:
            return remarks
        files.scan()
        patch = Patch(*task._roots(), task._session.chunks(), lambda path, what: None, files, checked=task._checked)
        known = git.known_in(files.place)
        unseen = {entry.path for entry in files.sent.files()}.union(patch.tree) - known.tracked
        others = uncommitted(files.place, known).union(unseen, known.unwatched)
        others.difference_update(under((one[:-1] for one in known.submodules), others - unseen))
        with working_tree(files.place) as disk, tempfile.TemporaryDirectory(prefix="zenmesh-") as scratch:
            committed = GitFiles(files.place, CommitWriter(self._top, files.sent.prefix, Path(scratch)), disk.get)
            landed = differing_on_disk(patch, disk) | committed.read(self._tip, others)
            tell_unchecked(patch, "the branch", landed, remarks.append)
        return remarks

    def _git(self, *arguments: str) -> str:
        return os.fsdecode(git.run(self._top, *arguments, codes=(0, 1)).stdout).strip()
