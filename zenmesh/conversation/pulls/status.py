"""Finds where an open pull request stands: its checks, its open comments, and its conflicts with the base.

It asks when the user does, and writes nothing. All that others wrote is printable, masked and short from here on.
"""

from __future__ import annotations

import os
import re
from hashlib import sha256

from zenmesh.common.text import clean
from zenmesh.conversation.pulls.destination import Destination
from zenmesh.conversation.pulls.excerpts import comment_text, failed_part, one_line
from zenmesh.conversation.pulls.forges import Check, Comment, PullRequestInfo
from zenmesh.conversation.pulls.forges.forge import COMMIT
from zenmesh.errors import OperationFailed
from zenmesh.files.git import git
from zenmesh.files.git.git_merge import merge_files
from zenmesh.files.git.versions import changed_between, pathspecs, versions_in
from zenmesh.files.project.own_repository import OwnRepository
from zenmesh.handover.masking import Secrets

MAX_LOGS = 8  # a matrix may fail a hundred times in the same way

_HUNK = re.compile(rb"^@@ -(\d+)(?:,(\d+))? \+\d+(?:,(\d+))? @@", re.MULTILINE)
_NO_MERGE_TREE = 129  # git's exit code for wrong arguments


class PullRequestStatus:
    """The pull request `found`, at its present head. Raises ZenmeshError.

    `gaps` has a sentence for each question that stays unanswered. The other answers still count.
    """

    def __init__(self, to: Destination, found: PullRequestInfo, secrets: Secrets) -> None:
        self.to = to
        self.found = found
        self.head = to.remote_commit
        self.base = f"{to.target.name}/{to.base}"
        self.gaps: list[str] = []
        self.comments: list[Comment] = []  # their lines count in `head`
        self.outdated = 0  # comments on lines that have changed since
        self._secrets = secrets
        self._repository = OwnRepository(to.top)
        if not self.head:
            raise OperationFailed(f"{found.url} is open, but {to.source.name} has no branch {to.branch}")
        to.fetch()
        own = self._repository.commit_of(f"refs/heads/{to.local_branch}") or self.head
        self.unpushed = self._count(f"{self.head}..{own}")
        self.unpulled = self._count(f"{own}..{self.head}")
        self.tip = own if self.unpushed else self.head  # the commit on which the work goes on
        self.checks = self._read_checks()
        self._read_comments()
        self.conflicts = self._conflicts(self.tip)

    @property
    def failed(self) -> list[Check]:
        return [check for check in self.checks if check.state == "failed"]

    def _count(self, commits: str) -> int:
        return int(self._repository.run("rev-list", "--count", commits, "--"))

    def _read_checks(self) -> list[Check]:
        try:
            checks = self.to.forge.checks(self.found, self.head)
        except OperationFailed as error:
            self.gaps.append(f"The checks are not known: {error}")
            return []
        with_log = [check for check in checks if check.state == "failed"][:MAX_LOGS]
        return [self._with_log(check, check in with_log) for check in checks]

    def _with_log(self, check: Check, with_log: bool) -> Check:
        name = one_line(check.name, self._secrets)
        log = check.log if with_log else ""
        if with_log and check.job:
            try:
                log = self.to.forge.log(check) or log
            except OperationFailed as error:
                self.gaps.append(f"The log of {name} is missing: {error}")
        return Check(name, check.state, one_line(check.url, self._secrets), failed_part(log, self._secrets))

    def _read_comments(self) -> None:
        committed = int(self._repository.run("log", "-1", "--format=%ct", self.head, "--"))
        try:
            for comment in self.to.forge.comments(self.found):
                line = self._line_at_head(comment)
                is_later = comment.written is not None and comment.written.timestamp() > committed
                if line is None and not is_later:  # a later one may say that the change is not enough
                    self.outdated += 1
                else:
                    self._add(comment, line or 0)
        except OperationFailed as error:
            self.gaps.append(f"Comments may be missing: {error}")

    def _add(self, comment: Comment, line: int) -> None:
        """An edited comment gets another id. What is masked in it does not matter for that."""
        if text := comment_text(comment.text, self._secrets):
            id_ = sha256(f"{comment.id}\n{comment.text}".encode(errors="replace")).hexdigest()[:32]
            author = one_line(comment.author, self._secrets) or "a deleted user"
            path = one_line(comment.path, self._secrets)
            self.comments.append(Comment(id_, author, text, comment.can_write, path, line))

    def _line_at_head(self, comment: Comment) -> int | None:
        """Return the number that a comment's line has now, or None if the line has changed."""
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
        """Return the paths at which git cannot merge the base into `tip`."""
        top, base = self.to.top, self.to.base_commit
        fork = self._repository.run("merge-base", tip, base, may_fail=True).decode().strip()
        if not fork:
            self.gaps.append(f"Conflicts are not known: this clone has no commit that it shares with {self.base}")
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
