"""Chooses the commit for the remote branch and pushes it. Other people's commits are never silently replaced."""

from __future__ import annotations

import os
import shlex
from collections.abc import Collection

from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.coding.change_requests.starting import AcceptedChange, merged
from zenmesh.coding.conversation.pulls.destination import Destination
from zenmesh.coding.conversation.pulls.hook import applied_files, has_hook
from zenmesh.coding.conversation.pulls.sharing import earlier_tips
from zenmesh.errors import OperationFailed
from zenmesh.files.git import git
from zenmesh.files.trees.errors import UnusableChange

_OPTIONS = "--quiet", "--no-follow-tags", "--no-recurse-submodules"


def check_push(to: Destination) -> None:
    """Raise OperationFailed unless the remote accepts pushes with the user's credentials. Nothing is sent."""
    try:
        to.programs.git(
            "push", "--dry-run", *_OPTIONS, "--", to.source.for_push, f"{to.remote_commit}:refs/heads/{to.branch}"
        )
    except OperationFailed as error:
        raise OperationFailed(f"you cannot push to {to.source.name}/{to.branch}: {error}") from error


class Push:
    """Pushes the commits up to `tip` to a pull request's branch. Raises ZenmeshError.

    `made` lists the commits that zenmesh created. If other people have pushed to the remote branch, their commits are
    merged with `tip` before the push. That merge is skipped if `is_user_branch` is true: the user's own branch is
    always pushed unchanged.
    """

    def __init__(
        self, destination: Destination, tip: str, made: Collection[str], is_user_branch: bool = False
    ) -> None:
        self._to, self._tip, self._is_user_branch = destination, tip, is_user_branch
        self.repository = OwnRepository(destination.top)
        destination.fetch()
        remote = destination.remote_commit
        if remote and is_user_branch:
            self._check_included(remote)
        elif remote and not (destination.pushed.tips or remote in made or self._continues(remote)):
            raise destination.taken()
        self._known = list(filter(None, (destination.base_commit, remote)))
        self.commit = self._joined(remote) if remote and not (is_user_branch or self._may_replace(remote)) else tip
        self.merge = "" if self.commit in (tip, remote) else self.commit
        self.new = self.between(self.commit, *self._known)  # the commits that the forge gets, the newest first
        self.replaced = self.between(remote, self.commit) if remote else []
        self.runs_hook = self.commit != remote and has_hook(destination.top)

    def between(self, tip: str, *others: str) -> list[str]:
        """Return the commits that are reachable from `tip` but not from any of `others`."""
        return self.repository.run("rev-list", tip, "--not", *others, "--").decode().split()

    def returning(self) -> list[str]:
        """Return the new commits that were pushed before, and that somebody has since removed from the remote branch.

        A rebased copy of such a commit also counts.
        """
        last = self._to.pushed.last
        if not (self._to.remote_commit and last and self.repository.commit_of(last)):
            return []
        if not (dropped := self.between(last, *self._known)):
            return []
        marked = self.repository.run("rev-list", "--cherry-mark", f"{last}...{self.commit}", "--").decode().split()
        return [one for one in self.new if one in dropped or f"={one}" in marked]

    def log(self, *options: str) -> list[str]:
        """Run `git log -z` with `options` on the commits to be pushed, and return the records that it prints."""
        rows = self.repository.run("log", "-z", "--no-show-signature", *options, self.commit, "--not", *self._known)
        return [os.fsdecode(row) for row in git.names(rows) if row]

    def messages(self) -> dict[str, str]:
        """Return the message of each new commit."""
        return dict(row.split(" ", 1) for row in self.log("--encoding=UTF-8", "--format=%H %B"))

    def paths(self) -> list[str]:
        """Return the paths that any new commit changes. A change is published even if a later commit reverts it."""
        return sorted(set(self.log("--format=", "--name-only", "--no-renames", "--root", "-c")))

    def within_reach_of_hook(self, made: Collection[str], uncommitted: Collection[str]) -> list[str]:
        """Return the working tree files that the agent changed. A pre-push hook could execute any of these files."""
        if not self.runs_hook:
            return []
        work = self.repository.run("rev-list", "--topo-order", "--reverse", self._tip, f"^{self._to.base_commit}")
        commits = [one for one in work.decode().split() if self._is_user_branch or one in made]
        return applied_files(self._to.top, self._to.base_commit, commits, uncommitted)

    def prepare(self) -> None:
        """Prepare for the push without uploading anything.

        This saves the commits in the push record, and runs the user's pre-push hook through `git push --dry-run`.
        """
        to = self._to
        to.pushed.tips += [self._tip] * (to.pushed.tips[-1:] != [self._tip])
        if not self._is_user_branch:
            to.pushed.commits = list(dict.fromkeys([*to.pushed.commits, *self.new]))
        to.pushed.fork = self.repository.merge_base(to.base_commit, self._tip)
        to.remember()
        if not self.runs_hook:
            return
        try:
            to.programs.git("push", "--dry-run", *_OPTIONS, *self._what(), hooks=True)
        except OperationFailed as error:
            by_hand = shlex.join(["git", "push", "--no-verify", *self._what()])
            raise OperationFailed(
                f"nothing was pushed: with your pre-push hook, {error}. To push without the hook: `{by_hand}`"
            ) from error

    def run(self) -> None:
        """Push the prepared commit, unless somebody else has pushed since `Destination` read the remote."""
        to = self._to
        if self.commit != to.remote_commit:
            self._upload()
        to.pushed.last = self._tip
        to.remember()

    def _upload(self) -> None:
        to = self._to
        if self._has_large_files():  # the Git LFS hook would normally upload these, but hooks are disabled
            to.programs.git("lfs", "push", to.source.for_push, self.commit)
        try:
            to.programs.git("push", *_OPTIONS, *self._what())
        except OperationFailed as error:
            if "(stale info)" in str(error):
                raise OperationFailed(f"somebody has just pushed to {to.branch}, so nothing was pushed") from error
            raise

    def _what(self) -> list[str]:
        to, ref = self._to, f"refs/heads/{self._to.branch}"
        return [f"--force-with-lease={ref}:{to.remote_commit}", "--", to.source.for_push, f"{self.commit}:{ref}"]

    def _check_included(self, remote: str) -> None:
        """Check that a force push would replace only commits that the local branch once contained.

        This is the same rule as `git push --force-if-includes`.
        """
        to = self._to
        if self.between(remote, self._tip, *earlier_tips(to.top, to.local_branch)):
            pull = shlex.join(["git", "pull", "--rebase", to.source.name, to.branch])
            raise OperationFailed(
                f"nothing was pushed: {to.source.name}/{to.branch} has commits that are not in your local branch."
                f" Run `{pull}` first"
            )

    def _continues(self, remote: str) -> bool:
        """Return True if the work started on the branch being pushed, and `remote` is an ancestor of its tip."""
        return self._to.is_start and self.repository.is_ancestor(remote, self._tip)

    def _may_replace(self, remote: str) -> bool:
        return set(self.between(remote, self._tip, self._to.base_commit)) <= set(self._to.pushed.commits)

    def _joined(self, remote: str) -> str:
        """Merge the unpushed work into `remote`, the tip of the remote branch, and return the resulting commit."""
        to, repository = self._to, self.repository
        advice = f"Check out {to.source.name}/{to.branch} and continue from there, or specify a new branch"
        there = (one for one in reversed(to.pushed.tips) if repository.commit_of(one))
        last = next((one for one in there if repository.is_ancestor(one, remote)), "")
        if not last or not set(self.between(last, self._tip)) <= set(to.pushed.commits):
            raise OperationFailed(f"{to.branch} has commits from others that this work would replace. {advice}")
        shared = repository.merge_base(self._tip, remote)
        start = shared if repository.is_ancestor(last, shared) else last
        if start == self._tip:
            return remote
        try:
            return merged(repository, remote, [AcceptedChange("", to.branch, self._tip, start)])
        except UnusableChange as error:
            raise OperationFailed(
                f"the new work conflicts with commits from others on {to.branch}. {advice}"
            ) from error

    def _has_large_files(self) -> bool:
        """Return True if a new commit contains a Git LFS pointer, and this repository has LFS objects."""
        if not (git.directory_of(self._to.top) / "lfs" / "objects").is_dir():
            return False
        return bool(self.log("--format=%H", "-s", "-G^oid sha256:[0-9a-f]{64}$"))
