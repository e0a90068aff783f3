"""Checks out a pull request's head commit from the forge, with the user's unpushed commits on top.

This is equivalent to `git switch` followed by `git pull --rebase`. Local commits that were once part of the pull
request do not count as unpushed, so they are dropped if a force-push has removed them from the pull request.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator
from functools import cached_property

from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.coding.conversation.pulls.destination import Destination
from zenmesh.coding.conversation.pulls.notes import PullRequestRecord
from zenmesh.coding.conversation.pulls.sharing import REFLOG_ENTRIES, earlier_tips
from zenmesh.coding.conversation.pulls.submodules import SubmoduleUpdate, plan_updates, submodule_commits
from zenmesh.common.manifest import shown
from zenmesh.common.text import clean, counted
from zenmesh.errors import OperationFailed, UsageError
from zenmesh.files.borrower.own_merge import merge_heads, merged_paths, merged_tree
from zenmesh.files.borrower.survey import DirectoryScan
from zenmesh.files.borrower.switching import unfinished_command
from zenmesh.files.git import git
from zenmesh.files.git.checkout_check import check_checkout
from zenmesh.files.git.commit_writer import missing_identity
from zenmesh.files.git.versions import changed_between
from zenmesh.files.trees.errors import DirectoryError, as_directory_error, names_of

_SWITCH = "switch", "--quiet", "--no-recurse-submodules", "--no-overwrite-ignore"
_REBASE = "-c", "rebase.updateRefs=false", "rebase", "--quiet", "--no-autostash", "--no-autosquash", "--rebase-merges"
# Reflog messages of commands that set a branch to a fetched commit. `gh pr checkout` uses the first two.
_FETCHED = re.compile(r"fetch .*|merge [0-9a-f]{40,}: Fast-forward|pull( -\S+)*: Fast-forward")
_PULLED_ONTO = re.compile(r"pull(?: -\S+)* \(finish\): \S+ onto ([0-9a-f]{40,})")


class Checkout:
    """A planned checkout of a pull request into its local branch. `to` is the pull request's `Destination`.

    Only the `run()` method modifies the branch or the files. Raises ZenmeshError.
    """

    def __init__(self, to: Destination) -> None:
        assert to.open is not None
        self._to, self._url, self._head = to, to.open.url, to.remote_commit
        self._name = f"{to.source.name}/{to.branch}"
        if not self._head:
            raise OperationFailed(f"{self._url} is open, but {to.source.name} has no branch {to.branch}")
        to.fetch()
        self._repository = OwnRepository(to.top)
        self._current = git.branch_of(to.top)
        self._local = self._repository.commit_of(f"refs/heads/{to.local_branch}") or self._head
        self._published = self._last_published()
        self.unpushed = self._count(self._local, self._published, to.base_commit)
        self.unpulled = self._count(self._head, self._local)
        self.replaced = self._count(self._published, self._head)  # commits that a force-push has removed
        self.tip = self._head  # the resulting commit, or empty if it requires a rebase
        if self.unpushed:
            self.tip = self._local if self._published == self._head else ""

    @property
    def moves(self) -> bool:
        """Whether calling `run()` would change HEAD."""
        return self._current != self._to.local_branch or self.tip != self._local

    def steps(self) -> list[str]:
        """Describe what `run` does to the repository."""
        branch, steps = self._to.local_branch, []
        if self._current != branch:
            steps.append(f"Your working tree will switch to the pull request's branch, {branch}")
        if self.replaced:
            steps.append(
                f"The pull request was rewritten, so {branch} will drop {counted(self.replaced, 'old commit')}. The"
                f" branch was at {self._local[:12]}"
            )
        elif self.unpulled:
            steps.append(f"{branch} will be updated with {counted(self.unpulled, 'commit')} from the pull request")
        if not self.tip:
            steps.append(f"git will rebase your {counted(self.unpushed, 'unpushed commit')} onto the pull request")
        for one in self._submodule_updates:
            steps.append(f"The submodule {shown(one.path)} will be updated from {one.old[:12]} to {one.new[:12]}")
        return steps

    def check(self, merges: bool = False) -> None:
        """Raise ZenmeshError if the checkout is not safe.

        If `merges` is true, also check that the base branch can be merged afterwards.
        """
        to, top = self._to, self._to.top
        is_resumed = merges and not self.moves and merge_heads(top) == [to.base_commit]
        if (command := unfinished_command(top)) and not is_resumed:
            raise UsageError(f"cannot check out the pull request: finish or abort your {command} first")
        if merges and not is_resumed:
            merged = merged_paths(top, self.tip or self._head, to.base_commit)
            check_checkout(top, merged, [to.base_commit], f"{to.target.name}/{to.base}")
        if self.moves:
            self._check_move()
        for update in self._submodule_updates:
            update.check(top)

    def _check_move(self) -> None:
        to, top = self._to, self._to.top
        ref = f"refs/heads/{to.local_branch}"
        if self._current != to.local_branch and (place := self._ask("for-each-ref", "--format=%(worktreepath)", ref)):
            raise UsageError(f"{to.local_branch} is checked out in {clean(place)}: run the command there")
        if not self._current and self._count("HEAD", self._head, "--branches", "--tags", "--remotes"):
            raise UsageError(
                "cannot check out the pull request: HEAD has commits that are not on any branch. Keep them with"
                " `git branch NAME` first"
            )
        if not self.tip:
            self._check_rebase()
        commits = [self.tip or self._head]
        paths = set(changed_between(top, "HEAD", commits[0]))
        if not self.tip:
            names = "-z", "--format=", "--name-only", "--no-renames", "-m", f"{self._published}..{self._local}", "--"
            paths.update(git.names(self._repository.run("log", *names)), changed_between(top, "HEAD", self._local))
            paths.update(merged_paths(top, self._local, self._head))
            commits += self._ask("rev-list", f"{self._published}..{self._local}", "--").split()
        check_checkout(top, paths, commits, self._name)
        edited = set(git.names(git.run(top, "diff", "-z", "--name-only", "--ignore-submodules", "HEAD", "--").stdout))
        if self._current == to.local_branch and self.tip:  # git keeps the edits to all other files
            edited &= paths
        if edited:
            raise UsageError(
                f"cannot check out the pull request: you have uncommitted changes in {names_of(edited)}. "
                "Commit or stash them first"
            )

    def run(self) -> None:
        """Check the pull request out. Call `check` first. After a failure, the branch and the files are unchanged."""
        to = self._to
        if self._repository.commit_of(f"refs/heads/{to.local_branch}") not in ("", self._local):
            raise UsageError(f"{to.local_branch} has changed in the meantime: run the command again")
        updates = self._submodule_updates
        if self.moves:
            with as_directory_error(to.top):
                DirectoryScan(
                    to.top, repo=True
                )  # records what git ignores now, in case the branch has another .gitignore
            if self.tip:
                git.run(to.top, *_SWITCH, "--no-track", "--force-create", to.local_branch, self.tip)
            else:
                self._rebase()
        for update in updates:
            git.run(to.top / os.fsdecode(update.path), *_SWITCH, "--detach", update.new)
        record = PullRequestRecord.read(self._url)
        record.heads = list(dict.fromkeys([*record.heads, self._head]))
        record.save()

    @cached_property
    def _submodule_updates(self) -> list[SubmoduleUpdate]:
        top = self._to.top
        if not (top / ".gitmodules").exists() or merge_heads(top):  # a merge in progress may have updated them
            return []
        after = submodule_commits(top, self.tip or self._head)
        if not self.tip:  # the rebase keeps the user's own updates
            after.update(
                submodule_commits(top, self._local).items() - submodule_commits(top, self._published).items()
            )
        return list(plan_updates(self._to.programs, submodule_commits(top, "HEAD"), after))

    def _check_rebase(self) -> None:
        """Raise UsageError if the user's unpushed commits cannot simply be rebased onto the pull request's head.

        That is the case if the user has rewritten the local branch, if the branch is unrelated to the pull request,
        or if a merge commit has edits of its own. A rebase repeats each merge, and silently drops such edits.
        """
        to = self._to
        missing = self._count(self._head, self._local, to.base_commit)
        if self._count(self._head, self._local, to.base_commit, *earlier_tips(to.top, to.local_branch)) < missing:
            push = shlex.join(["git", "push", "--force-with-lease", to.source.name, f"{to.local_branch}:{to.branch}"])
            raise UsageError(
                f"you have rewritten {to.local_branch}, so it no longer contains the pull request's head. "
                f"Run `{push}` first, or reset the branch to {self._head[:12]}"
            )
        if missing and not self._count(self._published, to.base_commit):
            raise UsageError(
                f"your branch {to.local_branch} is unrelated to {self._url}: the branch contains none of the pull "
                f"request's commits. Rename the branch, or reset it to {self._head[:12]}"
            )
        for row in self._ask(
            "rev-list", "--merges", "--parents", self._local, "--not", self._published, to.base_commit, "--"
        ).splitlines():
            merge, *parents = row.split()
            if edited := changed_between(to.top, merged_tree(to.top, *parents) or parents[0], merge):
                pull = shlex.join(["git", "pull", "--no-rebase", to.source.name, to.branch])
                raise UsageError(
                    f"cannot rebase your unpushed commits onto {self._name}: that could drop the edits to"
                    f" {names_of(edited)} in the merge commit {merge[:12]}. Run `{pull}` on {to.local_branch} first"
                )

    def _rebase(self) -> None:
        to, top = self._to, self._to.top
        back = [self._current] if self._current else ["--detach", git.commit_of(top, "HEAD")]
        git.run(top, *_SWITCH, "--detach", self._head)  # unlike a rebase, this refuses to overwrite ignored files
        try:
            onto = "--onto", self._head, self._published, to.local_branch
            git.run(top, *_REBASE, *onto, variables=missing_identity(top))
        except DirectoryError as error:
            conflicts = git.names(git.run(top, "diff", "-z", "--name-only", "--diff-filter=U").stdout)
            if unfinished_command(top):  # `--abort` would discard edits to files marked assume-unchanged
                git.run(top, "rebase", "--quit")
                git.run(top, "reset", "--quiet", "--merge")
                git.run(top, "update-ref", "-d", "REBASE_HEAD")
            git.run(top, *_SWITCH, *back)
            why = f"they conflict in {names_of(conflicts)}" if conflicts else str(error)
            by_hand = shlex.join(["git", "rebase", "--onto", self._head[:12], self._published[:12], to.local_branch])
            raise OperationFailed(
                f"cannot rebase your unpushed commits onto {self._name}: {why}. Run `{by_hand}` yourself first"
            ) from error

    def _last_published(self) -> str:
        """Return the newest commit of the local branch that the pull request contains or once contained."""
        to = self._to
        tracking = f"refs/remotes/{to.source.name}/{to.branch}"
        known = [self._head, to.pushed.last, *PullRequestRecord.read(self._url).heads, tracking]
        if self._repository.commit_of(tracking):
            known.append(self._ask("merge-base", "--fork-point", tracking, self._local))
        else:  # `gh pr checkout` and `glab mr checkout` create no tracking ref for a fork
            known += self._fetched_heads()
        commits = filter(None, map(self._repository.commit_of, filter(None, dict.fromkeys(known))))
        return self._ask("merge-base", self._local, *commits) or self._head

    def _fetched_heads(self) -> Iterator[str]:
        """Yield commits that used to be the pull request's head, according to the local branch's reflog.

        The commits come from reflog entries that `git pull` and `git fetch` wrote. A fetched commit whose committer
        is the user might be unpushed work from another clone. Such a commit is skipped, unless it was fetched from
        the forge's pull request ref, such as `refs/pull/12/head`.
        """
        assert self._to.open is not None
        forge_ref = re.compile(rf" \+?refs/(pull|merge-requests)/{self._to.open.number}/head:")
        options = "--walk-reflogs", f"--max-count={REFLOG_ENTRIES}", "--format=%H%x00%ce%x00%ge%x00%gs"
        for row in filter(None, self._ask("log", *options, f"refs/heads/{self._to.local_branch}", "--").split("\n")):
            commit, committer, user, message = row.split("\0")
            if onto := _PULLED_ONTO.fullmatch(message):
                yield onto[1]
            elif _FETCHED.fullmatch(message) and (committer.lower() != user.lower() or forge_ref.search(message)):
                yield commit

    def _count(self, tip: str, *others: str) -> int:
        return int(self._repository.run("rev-list", "--count", tip, "--not", *others, "--"))

    def _ask(self, *arguments: str) -> str:
        return os.fsdecode(self._repository.run(*arguments, may_fail=True)).strip()
