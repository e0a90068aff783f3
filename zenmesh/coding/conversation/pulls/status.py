"""Reads the status of an open pull request: its checks, its open comments, and its conflicts with the base.

This module writes nothing. It sanitizes all text from the forge by masking secrets, removing unprintable characters
and limiting its size.
"""

from __future__ import annotations

import os
import re
from hashlib import sha256
from typing import Literal

from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.coding.conversation.pulls.checkout import Checkout
from zenmesh.coding.conversation.pulls.destination import Destination
from zenmesh.coding.conversation.pulls.excerpts import comment_text, log_text, one_line
from zenmesh.coding.conversation.pulls.forges.forge import COMMIT, FAILED, STATES, Check, Comment, State
from zenmesh.coding.handover.masking import Secrets
from zenmesh.common.text import clean
from zenmesh.errors import OperationFailed
from zenmesh.files.git import git
from zenmesh.files.git.git_merge import merge_files
from zenmesh.files.git.versions import changed_between, pathspecs, versions_in

MAX_LOGS = 8  # a matrix may fail a hundred times in the same way

_HUNK = re.compile(rb"^@@ -(\d+)(?:,(\d+))? \+\d+(?:,(\d+))? @@", re.MULTILINE)
_NO_MERGE_TREE = 129  # git's exit code for wrong arguments


class PullRequestStatus:
    """The status of an open pull request at its current head commit. `to` is the pull request's `Destination`.

    `warnings` lists any information that could not be read, and the other attributes are valid regardless. Raises
    ZenmeshError.
    """

    def __init__(self, to: Destination, secrets: Secrets) -> None:
        assert to.open is not None
        self.to = to
        self.found = to.open
        self.head = to.remote_commit
        self.base = f"{to.target.name}/{to.base}"
        self.comments: list[Comment] = []  # their line numbers refer to `head`
        self.outdated = 0  # the number of comments on lines that have changed since
        self._secrets = secrets
        self._repository = OwnRepository(to.top)
        self._warnings: list[str] = []
        self.checkout = Checkout(to)
        self.checks = self._read_checks()
        self._read_comments()
        # If unpushed commits have to be rebased, the result cannot be predicted, so the head is checked instead.
        self.conflicts = self._conflicts(self.checkout.tip or self.head)
        self.warnings = [clean(secrets.mask(text)) for text in (*to.forge.warnings, *self._warnings)]

    @property
    def failed(self) -> list[Check]:
        return [check for check in self.checks if check.state in FAILED]

    @property
    def checks_state(self) -> State | Literal["none"]:
        """The overall state of the pull request's checks, which is the worst of their individual states."""
        return min((check.state for check in self.checks), key=STATES.index) if self.checks else "none"

    def _read_checks(self) -> list[Check]:
        checks = self.to.forge.checks(self.found, self.head)
        with_log = [check for check in checks if check.state in FAILED][:MAX_LOGS]
        return [self._with_log(check, any(check is one for one in with_log)) for check in checks]

    def _with_log(self, check: Check, with_log: bool) -> Check:
        name = one_line(check.name, self._secrets)
        log = check.log if with_log else ""
        if with_log and check.job:
            try:
                log = self.to.forge.log(check) or log
            except OperationFailed as error:
                self._warnings.append(f"Cannot read the log of {name}: {error}")
        url = one_line(check.url, self._secrets)
        return Check(name, check.state, url, log_text(log, self._secrets), is_expected=check.is_expected)

    def _read_comments(self) -> None:
        committed = int(self._repository.run("log", "-1", "--format=%ct", self.head, "--"))
        for comment in self.to.forge.comments(self.found):
            line = self._line_at_head(comment)
            is_later = comment.written is not None and comment.written.timestamp() > committed
            if line is None and not is_later:  # a later comment may say that the change is not enough
                self.outdated += 1
            else:
                self._add(comment, line or 0)

    def _add(self, comment: Comment, line: int) -> None:
        """Sanitize a comment and add it to `comments`.

        The comment's ID is a hash of its ID on the forge and its unmasked text. An edited comment therefore counts as
        new, but masking different secrets does not change the ID.
        """
        if text := comment_text(comment.text, self._secrets):
            id_ = sha256(f"{comment.id}\n{comment.text}".encode(errors="replace")).hexdigest()[:32]
            author = one_line(comment.author, self._secrets) or "a deleted user"
            path = one_line(comment.path, self._secrets)
            self.comments.append(Comment(id_, author, text, comment.can_write, path, line, internal=comment.internal))

    def _line_at_head(self, comment: Comment) -> int | None:
        """Return a comment's line number in the current head commit.

        Return None if that line has changed since the comment was written.
        """
        is_older = comment.commit != self.head and COMMIT.fullmatch(comment.commit)
        if not (comment.line and is_older and comment.path.isprintable()):
            return comment.line
        if not self._repository.commit_of(comment.commit):  # it was replaced from another clone
            return 0
        (names,) = pathspecs([comment.path.encode()])
        options = "-p", "--unified=0", "--text", comment.commit, self.head, "--"
        line = comment.line
        for found in _HUNK.finditer(self._repository.run("diff-tree", *options, *names, may_fail=True)):
            start, removed, added = (int(number or 1) for number in found.groups())
            if start <= comment.line < start + removed:
                return None
            if start < comment.line:
                line += added - removed
        return line

    def _conflicts(self, tip: str) -> list[str]:
        """Return the paths that conflict when the base is merged into `tip`."""
        top, base = self.to.top, self.to.base_commit
        fork = self._repository.run("merge-base", tip, base, may_fail=True).decode().strip()
        if not fork:
            self._warnings.append(f"Cannot check for conflicts: this clone has no commit in common with {self.base}")
        if fork in ("", base):
            return []
        options = "--write-tree", "-z", "--name-only", "--no-messages"
        done = git.run(top, "merge-tree", *options, tip, base, codes=(0, 1, _NO_MERGE_TREE))
        paths = git.names(done.stdout)[1:]
        if done.returncode == _NO_MERGE_TREE:  # before git 2.38
            changed = {*changed_between(top, fork, tip), *changed_between(top, fork, base)}
            old, ours, theirs = (versions_in(top, commit, changed) for commit in (fork, tip, base))
            paths = sorted(merge_files(old, ours, theirs, {}).unmerged)
        return [clean(os.fsdecode(path)) for path in paths]
