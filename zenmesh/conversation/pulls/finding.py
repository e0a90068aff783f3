"""Finds the pull request of a conversation for `/pr`, and the branch for the next one. Nothing is pushed."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from zenmesh.conversation.pulls.destination import Destination, Ended, NameTaken, Wishes
from zenmesh.conversation.pulls.notes import Notes
from zenmesh.errors import UsageError
from zenmesh.files import check_branch
from zenmesh.files.git import git
from zenmesh.files.trees.errors import DirectoryError
from zenmesh.handover.masking import Secrets

_WORDS = 6  # of a subject in the name of a branch
_OF_A_FORGE = ("refs/pull/", "refs/merge-requests/")
_NO_WISHES = Wishes()


def current_destination(top: Path, owner: str, secrets: Secrets, wishes: Wishes = _NO_WISHES) -> Destination:
    """Return the destination of the conversation `owner`, also if its pull request has ended. Raises ZenmeshError."""
    return Finder(top, owner, secrets, wishes).current()


class Finder:
    """Tries the branches that could be the head, in order. All methods raise ZenmeshError.

    `owner` is empty before the first turn. `secrets` stay out of the name of a new branch.
    """

    def __init__(self, top: Path, owner: str, secrets: Secrets, wishes: Wishes) -> None:
        self._top = top
        self._owner = owner
        self._secrets = secrets
        self._wishes = wishes
        self._current = git.branch_of(self._top)

    def current(self) -> Destination:
        """Return the named branch, else her own or the conversation's if it has a pull request, else one for that."""
        if self._wishes.branch:
            return self._named(self._wishes.branch)
        hers = None
        with suppress(NameTaken):
            hers = self._her_branch() if self._current else None
        if hers and (hers.open or hers.ended):
            return hers
        for name, pushed in list(Notes(self._top, self._owner).read().items())[-1:]:
            with suppress(NameTaken):
                if pushed.url and (hers is None or pushed.start == self._current):
                    last = self._named(name)
                    return last if last.open or hers is None else hers
        return hers or self._new()

    def for_push(self) -> Destination:
        """Return a destination that takes work. After a merged pull request, that is a new branch."""
        to = self.current()
        if to.ended and (self._wishes.branch or to.ended.state != "merged"):
            raise Ended(to.ended)
        if to.ended:
            return self._new()
        if not to.is_start:
            check_branch(self._top, to.branch, self._owner)
        return to

    def _her_branch(self) -> Destination:
        to = Destination(
            self._top, self._owner, self._current, self._current, self._wishes, is_hers=True, may_have_ended=True
        )
        if to.remotes.tracked_ref.startswith(_OF_A_FORGE):
            raise UsageError(
                f"{self._current} is a pull request of a fork that you cannot push to: "
                "`/pr BRANCH` opens another one, with its commits and yours"
            )
        return to

    def _new(self) -> Destination:
        log = git.run(self._top, "log", "-1", "--format=%h %s", codes=(0, 128)).stdout.decode(errors="replace")
        commit, _, subject = log.partition(" ")
        words = re.findall(r"\w{1,20}", self._secrets.mask(subject).lower())
        name = "-".join(words[:_WORDS]) or "change"
        with suppress(NameTaken, DirectoryError):
            check_branch(self._top, name)
            if not (to := self._named(name)).ended:
                return to
        return self._named(f"{name}-{commit}")

    def _named(self, name: str) -> Destination:
        wishes = replace(self._wishes, branch=name)
        return Destination(self._top, self._owner, self._current, name, wishes, is_hers=True, may_have_ended=True)
