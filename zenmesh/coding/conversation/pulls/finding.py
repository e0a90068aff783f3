"""Finds an open pull request, or the branch for a new one. Nothing is pushed."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from zenmesh.coding.conversation.pulls.destination import (
    BranchUnavailable,
    Destination,
    PullRequestEnded,
    PullRequestOptions,
)
from zenmesh.coding.conversation.pulls.notes import PushRecords
from zenmesh.coding.handover.masking import Secrets
from zenmesh.errors import UsageError
from zenmesh.files import check_branch
from zenmesh.files.git import git
from zenmesh.files.trees.errors import DirectoryError

_WORDS = 6  # how many words of the commit subject go into a branch name
_FORGE_REFS = ("refs/pull/", "refs/merge-requests/")


def find_pull_request(top: Path, owner: str, *, prefer_owner: bool = False, prompts: bool = False) -> Destination:
    """Return the destination of the current branch's open pull request, regardless of who opened it.

    If the branch has no pull request, fall back to the pull request that the conversation `owner` last pushed to. If
    `prefer_owner` is true, the conversation's pull request is tried first. Raises ZenmeshError.
    """
    current = git.branch_of(top)
    pushed = [name for name, record in PushRecords(top, owner).read().items() if record.url][-1:]
    ended = None
    for name in filter(None, dict.fromkeys([*pushed, current] if prefer_owner else [current, *pushed])):
        options = PullRequestOptions(name, prompts=prompts)
        with suppress(BranchUnavailable):  # the default branch, or a shared one without a pull request
            to = Destination(top, owner, current, name, options, is_user_branch=True, may_have_ended=True)
            if to.open:
                return to
            if name == current:
                _check_pushable(to, current)
            if ended := to.ended:
                break
    if ended:
        raise UsageError(f"{ended.url} is {ended.state}")
    where = f"for the branch {current}" if current else "for a detached HEAD"
    raise UsageError(f"no open pull request was found {where}: check out the pull request's branch first")


def _check_pushable(to: Destination, branch: str) -> None:
    if to.remotes.tracked_ref.startswith(_FORGE_REFS):
        raise UsageError(
            f"{branch} is a pull request from a fork that you cannot push to. Use `/pr BRANCH` to open a new pull"
            " request that contains both its commits and yours"
        )


class Finder:
    """Chooses the head branch for `/pr`. All methods raise ZenmeshError.

    `owner` identifies the conversation, and is empty before its first turn. Any of the `secrets` that appear in a new
    branch's name are masked.
    """

    def __init__(self, top: Path, owner: str, secrets: Secrets, options: PullRequestOptions) -> None:
        self._top = top
        self._owner = owner
        self._secrets = secrets
        self._options = options
        self._current = git.branch_of(self._top)

    def _find(self) -> Destination:
        """Choose the pull request's head branch, and return its `Destination`.

        The order of preference is:

        1. The branch that the user specified.
        2. The current branch, if it has a pull request.
        3. The branch that the conversation last pushed, if it has a pull request. If the current branch can be a head
           too, that pull request must be open and must have been started from the current branch.
        4. The current branch, if it can be used as a head.
        5. A new branch.
        """
        if self._options.branch:
            return self._named(self._options.branch)
        own = None
        with suppress(BranchUnavailable):
            own = self._current_branch() if self._current else None
        if own and (own.open or own.ended):
            return own
        for name, pushed in list(PushRecords(self._top, self._owner).read().items())[-1:]:
            with suppress(BranchUnavailable):
                if pushed.url and (own is None or pushed.start == self._current):
                    last = self._named(name)
                    return last if last.open or own is None else own
        return own or self._new()

    def for_push(self) -> Destination:
        """Return the `Destination` to push to.

        If the branch's pull request has already been merged, a new branch is chosen. Raises PullRequestEnded if the
        pull request was closed without merging, or if the user explicitly specified the merged branch.
        """
        to = self._find()
        if to.ended and (self._options.branch or to.ended.state != "merged"):
            raise PullRequestEnded(to.ended)
        if to.ended:
            return self._new()
        if not to.is_start:
            check_branch(self._top, to.branch, self._owner)
        return to

    def _current_branch(self) -> Destination:
        to = self._destination(self._current, self._options)
        _check_pushable(to, self._current)
        return to

    def _new(self) -> Destination:
        log = git.run(self._top, "log", "-1", "--format=%h %s", codes=(0, 128)).stdout.decode(errors="replace")
        commit, _, subject = log.partition(" ")
        words = re.findall(r"\w{1,20}", self._secrets.mask(subject).lower())
        name = "-".join(words[:_WORDS]) or "change"
        with suppress(BranchUnavailable, DirectoryError):
            check_branch(self._top, name)
            if not (to := self._named(name)).ended:
                return to
        to = self._named(f"{name}-{commit}")
        return self._named(f"{to.branch}-2") if to.ended else to  # this commit has already had a pull request

    def _named(self, name: str) -> Destination:
        return self._destination(name, replace(self._options, branch=name))

    def _destination(self, name: str, options: PullRequestOptions) -> Destination:
        return Destination(
            self._top, self._owner, self._current, name, options, is_user_branch=True, may_have_ended=True
        )
