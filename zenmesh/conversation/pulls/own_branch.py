"""The pull request of the branch that the user has checked out. From the default branch, she gets a new one."""

from __future__ import annotations

import os
import re
import tempfile
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from zenmesh._submission import work_of
from zenmesh._task import Task
from zenmesh.conversation.drafts import Drafts
from zenmesh.conversation.pulls.destination import Destination, Ended, NameTaken, Wishes
from zenmesh.conversation.pulls.pull import Pull, PullRequest, publish
from zenmesh.conversation.pulls.sources import task_facts
from zenmesh.conversation.pulls.work import Work
from zenmesh.errors import UsageError
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.committing import check_commit
from zenmesh.files.borrower.git_files import GitFiles
from zenmesh.files.borrower.patch import Patch
from zenmesh.files.borrower.switching import uncommitted
from zenmesh.files.borrower.unchecked import differing_on_disk, tell_unchecked
from zenmesh.files.borrower.working_tree import working_tree
from zenmesh.files.git import git
from zenmesh.files.git.branch_names import check_name
from zenmesh.files.git.building import lines_of, names_of
from zenmesh.files.git.commit_writer import CommitWriter
from zenmesh.files.git.rules import under
from zenmesh.files.git.versions import changed_between, versions_in
from zenmesh.files.trees.errors import DirectoryError, explained

_WORDS = 6  # of a subject in the name of a branch


class OwnBranch:
    """Prepares `pull` for the conversation of `task`. No branch changes before `publish`. Raises ZenmeshError."""

    def __init__(self, task: Task, drafts: Drafts, wishes: Wishes) -> None:
        self._task, self._drafts, self._top = task, drafts, git.top_of(drafts.files.place)
        self._current, self._tip = check_commit(self._top), git.commit_of(self._top, "HEAD")
        if not self._tip:
            raise UsageError("your branch has no commit yet: /commit makes one")
        to = self._destination(wishes)
        to.fetch()
        self._fork = self._git("merge-base", to.base_commit, self._tip) or to.base_commit
        if not (made := self._git("rev-list", f"{to.base_commit}..{self._tip}").split()):
            advice = "/commit makes one"
            if to.default not in ("", to.base):  # the base may be her own branch, pushed under another name
                advice += f", and `/pr {to.branch} {to.default}` names another base"
            raise UsageError(f"{self._current} has no commit that {to.target.name}/{to.base} lacks: {advice}")
        with explained(self._top):
            edited = uncommitted(self._top, git.known_in(self._top))
            facts, removed = task_facts(task, self._unchecked())[0], self._removed(edited)
        work = Work(self._tip, made, (), facts, is_hers=True, removed=removed, secrets=drafts.secrets, drafts=drafts)
        self.pull = Pull(to, work)
        self.news = self.pull.news() + [f"Your uncommitted changes stay here: {names_of(edited)}"] * bool(edited)
        if to.branch != self._current:
            back = f", and {to.base} goes back to {self._fork[:8]}" * (to.base == self._current)
            self.news.append(f"You and your commits move to the new branch {to.branch}{back}")

    def publish(self) -> PullRequest:
        to = self.pull.to
        if (git.branch_of(self._top), git.commit_of(self._top, "HEAD")) != (self._current, self._tip):
            raise UsageError("nothing was pushed, since your branch has changed meanwhile: type /pr again")
        if to.branch != self._current:
            git.run(self._top, "switch", "--quiet", "--no-track", "--create", to.branch)
            origins.move_to_branch(work_of(self._task.info), to.branch)
            if to.base == self._current:  # else a pull would conflict with the squashed pull request
                self._git(
                    "update-ref",
                    "-m",
                    f"zenmesh: moved to {to.branch}",
                    f"refs/heads/{to.base}",
                    self._fork,
                    self._tip,
                )
        (saved,) = publish([self.pull])
        if not self._git("config", f"branch.{to.branch}.remote"):
            self._git("config", f"branch.{to.branch}.remote", to.source.name)
            self._git("config", f"branch.{to.branch}.merge", f"refs/heads/{to.branch}")
        return saved

    def _destination(self, wishes: Wishes) -> Destination:
        owner = self._task.info.get("conversation") or self._task.id

        def named(name: str) -> Destination:
            if name != self._current:
                check_name(self._top, name, "switch to it, or name another one", may_exist=False)
            return Destination(self._top, owner, self._current, name, replace(wishes, branch=name))

        if wishes.branch:
            return named(wishes.branch)
        with suppress(NameTaken):
            if self._current not in ((to := named(self._current)).default, to.base):
                return to
        subject = self._drafts.secrets.mask(self._git("log", "-1", "--no-show-signature", "--format=%s"))
        name = "-".join(re.findall(r"\w{1,20}", subject.lower())[:_WORDS]) or "change"
        with suppress(NameTaken, Ended, DirectoryError):
            return named(name)
        return named(f"{name}-{self._tip[:8]}")

    def _removed(self, edited: set[bytes]) -> list[str]:
        """Return the files with committed changes that the working tree has lost, as after a rewind."""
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
        """Say how her commit differs from the files on which the check has passed."""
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
