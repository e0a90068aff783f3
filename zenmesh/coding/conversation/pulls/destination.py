"""Determines the remotes, head branch, base branch and forge of a pull request. Nothing is written to a remote.

`/pr` and `--pr` follow the same rules. A branch that is shared with others is never used as the head. The base is
chosen in this order:

- the branch that the user specified
- the base of the open or merged pull request
- the branch that the work started from, or the branch that it tracks
- the default branch
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from zenmesh.client.settings_file import FORGES, UserSettings
from zenmesh.coding.conversation.pulls.forges import KNOWN, forge_for, setting_for
from zenmesh.coding.conversation.pulls.forges.forge import PullRequestInfo
from zenmesh.coding.conversation.pulls.notes import USER_BRANCHES, PushRecord, PushRecords
from zenmesh.coding.conversation.pulls.programs import Programs
from zenmesh.coding.conversation.pulls.remotes import Remote, Remotes
from zenmesh.coding.conversation.pulls.sharing import earlier_tips, is_shared
from zenmesh.common.directories import settings_file
from zenmesh.common.text import is_text
from zenmesh.errors import OperationFailed, UsageError
from zenmesh.files.git import git

_EARLIER = 10  # how many of a conversation's earlier pull requests are considered


@dataclass(frozen=True, slots=True)
class PullRequestOptions:
    """The user's options for a pull request. If `prompts` is true, git may ask for a password on the terminal."""

    branch: str | None = None
    base: str | None = None
    prompts: bool = False
    draft: bool = False


class BranchUnavailable(UsageError):
    """The branch cannot be used as a pull request's head.

    It is the base branch, is shared with others, or belongs to somebody else.
    """


class PullRequestEnded(UsageError):
    """The pull request for this work has already been merged or closed."""

    def __init__(self, found: PullRequestInfo) -> None:
        super().__init__(
            f"{found.url} is {found.state} and cannot be updated: specify a new branch to open another pull request"
        )
        self.url = found.url


class Destination:
    """The destination of a pull request: its remotes, head branch, base branch and forge.

    The constructor queries the forge and the remotes, which also verifies the credentials for both. It raises
    ZenmeshError.

    `owner` identifies the conversation, plan or review, and `start` is the local branch on which its work started.
    `default` is the head branch to use if the user has never specified one.

    If `is_user_branch` is true, the commits are on the user's own branch, and the branch names of earlier pushes are
    ignored. If `may_have_ended` is true, a merged or closed pull request is not an error.
    """

    def __init__(
        self,
        top: Path,
        owner: str,
        start: str,
        default: str,
        options: PullRequestOptions,
        *,
        is_user_branch: bool = False,
        may_have_ended: bool = False,
    ) -> None:
        if os.environ.get("ZENMESH_SOCKET"):
            raise UsageError("an agent cannot open a pull request: only the user's own command can")
        self.top = top
        self.owner = owner
        self.draft = options.draft
        self.programs = Programs(top, prompts=options.prompts)
        self._start = start
        self._options = options
        self._is_user_branch = is_user_branch
        self._notes = PushRecords(top, owner)
        noted = self._read_notes()
        commands = KNOWN | UserSettings(settings_file(), lambda _: None).values.get(FORGES, {})
        self._choose_branch(default, commands)
        self.pushed = noted.pop(self.branch, PushRecord())

        named, base = self.remotes.split(options.base or "")
        self.source = self.remotes.source(self.pushed.source)
        self.target = self.remotes.target(self.source, named or self.pushed.target)
        self._command = self._command_in(commands)
        self.forge = forge_for(self._command, self.programs, self.source, self.target, self.branch)
        found = self.forge.find()
        if not found and self.is_start and not (named or self.pushed.target):
            found = self._find_at_project()
        self.open = found if found and found.state == "open" else None
        self.ended = found if found and not self.open and found.url == self.pushed.url else None
        if self.ended and not may_have_ended:
            raise PullRequestEnded(self.ended)

        self._heads, self.default = self._list_heads(self.target)
        heads = self._heads if self.source.location == self.target.location else self._list_heads(self.source)[0]
        self.remote_commit = heads.get(self.branch, "")
        self._choose_base(base or (self.open.base if self.open else ""), noted)
        self._check_head()
        if self.is_start and found and found.state == "merged" and self._was_at_remote(found):
            self.ended = found  # the user opened it manually
            if not may_have_ended:
                raise PullRequestEnded(found)

    def __str__(self) -> str:
        return f"from {self.source.name}/{self.branch} into {self.base} of {self.target.host}/{self.target.path}"

    def taken(self) -> UsageError:
        """Return the error to raise when the head branch exists on the remote but is unrelated to this work."""
        return BranchUnavailable(
            f"{self.source.name} already has a branch {self.branch} that contains unrelated work: specify another"
            " branch name"
        )

    def fetch(self) -> None:
        """Fetch the commits of the base and head branches, without updating any ref."""
        self._fetch(self.target, self.base, self.base_commit)
        self._fetch(self.source, self.branch, self.remote_commit)

    def has_open_pull_request(self, number: int) -> bool:
        """Return True if the target's refs suggest that the pull request with this number is open.

        That is the case if the forge has a trial merge for it, or if its head is the tip of a branch.
        """
        refs = (f"refs/{kind}/{number}/*" for kind in ("pull", "merge-requests"))
        lines = self.programs.git("ls-remote", "--", self.target.location, *refs).splitlines()
        return any(line.endswith("/merge") or line.partition("\t")[0] in self._heads.values() for line in lines)

    def remember(self) -> None:
        """Save a record of the push, so that later commands need no options to find the same pull request."""
        # Before the first push, the remotes and the base are not stored, so that each command infers them again.
        if self.pushed.tips or self._options.base is not None:
            self.pushed.source, self.pushed.target, self.pushed.base = self.source.name, self.target.name, self.base
        self.pushed.start = self._start
        for name, pushed in self._merged.items():
            self._notes.save(name, pushed)
        self._notes.save(self.branch, self.pushed)
        if self._is_user_branch:
            PushRecords(self.top, USER_BRANCHES).save(self.branch, self.pushed)

    def adopt(self, conversation: str) -> None:
        """Link a conversation to the open pull request, so that the next push updates that pull request."""
        assert self.open is not None
        records = PushRecords(self.top, conversation)
        pushed = records.read().get(self.branch, PushRecord())
        pushed.source, pushed.target, pushed.base = self.source.name, self.target.name, self.base
        pushed.url, pushed.start = self.open.url, self.local_branch
        records.save(self.branch, pushed)

    def _command_in(self, commands: dict[str, str]) -> str:
        host = self.source.host
        if host not in commands:
            return setting_for(self.programs, self.source)
        if commands[host] != KNOWN.get(host):
            self.programs.check_outside(settings_file(), f"configures the forge command for {host}")
        return commands[host]

    def _read_notes(self) -> dict[str, PushRecord]:
        """Return the push records of this conversation, plan or review, keyed by branch.

        The work may have started on a branch that another conversation pushed with `/pr`. In that case, the record
        for that branch is included too.
        """
        noted = self._notes.read()
        if self._start in noted:  # keep its position, since the newest comes last
            return noted
        own = PushRecords(self.top, USER_BRANCHES).read().get(self._start)
        if own and own.last in earlier_tips(self.top, self._start):  # otherwise the user has reused the branch name
            return {self._start: own} | noted
        return noted

    def _choose_branch(self, default: str, commands: dict[str, str]) -> None:
        self.remotes = Remotes(self.programs, self._start, commands)
        own = self.remotes.fork_branch or self._start
        if self._options.branch is not None:
            self.branch = self._options.branch
        elif self._is_user_branch:
            self.branch = own
        else:
            self.branch = next(reversed(self._notes.read()), self.remotes.fork_branch or default)
        if self.branch == self._start:
            self.branch = own
        _check_names(self.top, self.branch, self._options.base)
        self.is_start = self.branch == own  # the head is the user's working branch
        self.local_branch = self._start if self.is_start else self.branch
        if self.remotes.fork_branch and not self.is_start:  # no other branch can be pushed to a contributor's fork
            self.remotes = Remotes(self.programs, "", commands)

    def _find_at_project(self) -> PullRequestInfo | None:
        """Look for an open pull request in the upstream repository, in case the source remote is a fork."""
        project = self.remotes.project_of(self.source)
        if project.path == self.target.path:
            return None
        forge = forge_for(self._command, self.programs, self.source, project, self.branch)
        with suppress(OperationFailed):  # the remote may not be a fork
            if (found := forge.find()) and found.state == "open":
                self.target = project
                self.forge = forge
                return found
        return None

    def _choose_base(self, chosen: str, noted: dict[str, PushRecord]) -> None:
        """Choose the pull request's base branch.

        This also sets `self.earlier` to the records of this work's earlier pushes to other branches, since the
        commits in those pushes may already have been merged.
        """
        earlier = {name: one for name, one in list(noted.items())[-_EARLIER:] if one.tips}
        merged = {name: one for name, one in earlier.items() if one.merged_in or self._is_merged(name, one)}
        of_start = [one.base for name, one in reversed(merged.items()) if self._start in (name, one.start)]
        usual = self.pushed.base, *of_start, self._start, self.remotes.tracked_branch
        possible = self._heads.keys() - {self.branch, self.local_branch, *merged}
        base = chosen or next((name for name in usual if name in possible), self.default)
        if not chosen and base != self.default:
            base = self._merged_into(base) or base
        if base not in self._heads:
            what = f"branch {base}" if base else "default branch"
            raise UsageError(f"{self.target.name} has no {what}: push it first, or specify another base")
        self.base = base
        self.base_commit = self._heads[base]
        self.earlier = list(earlier.values())
        for one in merged.values():
            if one.base == base and not one.merged_in:
                one.merged_in = self.base_commit
        self._merged = merged
        below = (one for name, one in earlier.items() if name in merged or name == base)
        self.earlier_turns = {turn for one in below for turn in one.turns}  # other pull requests show their cost

    def _is_merged(self, branch: str, pushed: PushRecord) -> bool:
        found = self._find(branch) if pushed.url else None
        if found is None or found.state != "merged" or found.url != pushed.url:
            return False
        pushed.base = found.base
        if found.head in pushed.tips:  # a later push may have arrived after the merge
            pushed.last = found.head
        return True

    def _merged_into(self, branch: str) -> str:
        """If the pull request for one of the user's branches has been merged, return its base branch.

        Otherwise return "".
        """
        found = self._find(branch)
        if not found or found.state != "merged" or found.head not in ("", self._heads[branch]):
            return ""
        return "" if self._is_shared(branch, self.default) else found.base

    def _find(self, branch: str) -> PullRequestInfo | None:
        return forge_for(self._command, self.programs, self.source, self.target, branch).find()

    def _was_at_remote(self, found: PullRequestInfo) -> bool:
        return bool(self.remote_commit) and found.head in ("", self.remote_commit)

    def _check_head(self) -> None:
        """Raise BranchUnavailable if the chosen branch cannot be used as the pull request's head."""
        is_fork = self.source.path != self.target.path
        if self.branch in (self.base, self.default) and not is_fork:
            raise BranchUnavailable(
                f"a pull request requires a branch of its own, not {self.branch}: specify another one"
            )
        if self.pushed.tips or (self.open and self.open.url == self.pushed.url):
            return
        local = git.commit_of(self.top, f"refs/heads/{self.local_branch}")
        if self.remote_commit and not local:
            raise self.taken()
        is_named = self._options.branch is not None
        if not self.is_start or (self.open and (is_fork or is_named)):
            return
        if is_named and (is_fork or local == self.remote_commit):  # no branch of the project changes
            return
        if self.branch == self.default or (self.branch in self._heads and self._is_shared(self.branch, self.base)):
            raise BranchUnavailable(
                f"{self.branch} is shared with others, so it can only be used as the base branch: specify another"
                " branch for the pull request"
            )

    def _is_shared(self, branch: str, base: str) -> bool:
        commit = self._heads[branch]
        below = self._heads.get(base, commit)
        self._fetch(self.target, base, below)
        self._fetch(self.target, branch, commit)
        return is_shared(self.top, branch, commit, below, is_open=self.open is not None)

    def _fetch(self, remote: Remote, branch: str, commit: str) -> None:
        options = "--quiet", "--no-tags", "--no-write-fetch-head", "--no-recurse-submodules", "--refmap="
        if commit and not git.commit_of(self.top, commit):
            self.programs.git("fetch", *options, "--", remote.location, f"refs/heads/{branch}")

    def _list_heads(self, remote: Remote) -> tuple[dict[str, str], str]:
        """Query `remote`, and return the tip commit of each of its branches and the name of its default branch."""
        lines = self.programs.git("ls-remote", "--symref", "--", remote.location, "HEAD", "refs/heads/*").splitlines()
        heads, default = {}, ""
        for value, _, ref in (line.partition("\t") for line in lines):
            if not value.startswith("ref: "):
                heads[default if ref == "HEAD" else ref.removeprefix("refs/heads/")] = value
            elif ref == "HEAD":
                default = value.removeprefix("ref: refs/heads/")
        heads.pop("", None)
        return heads, default


def _check_names(top: Path, *names: str | None) -> None:
    for name in (name for name in names if name is not None):
        is_plain = is_text(name) and name.isprintable() and not name.startswith("-")
        if not is_plain or git.run(top, "check-ref-format", f"refs/heads/{name}", codes=(0, 1)).returncode:
            hint = ". To use a base in another repository, specify REMOTE/BRANCH with one of your remotes" * (
                ":" in name
            )
            raise UsageError(f"{name!r} is not a valid branch name{hint}")
