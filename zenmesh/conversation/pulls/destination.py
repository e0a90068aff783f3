"""Finds where a pull request goes: its remotes, its branch, its base and its forge. Nothing is written there."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from zenmesh._directories import settings_file
from zenmesh._text import is_text
from zenmesh.conversation.pulls.forges import KNOWN, Found, forge_for, setting_for
from zenmesh.conversation.pulls.notes import Notes, Pushed
from zenmesh.conversation.pulls.programs import Programs
from zenmesh.conversation.pulls.remotes import Remote, Remotes
from zenmesh.errors import UsageError
from zenmesh.files.git import git
from zenmesh.personal.settings_file import FORGES, UserSettings


@dataclass(frozen=True, slots=True)
class Wishes:
    """The user's options. With `prompts`, git may ask for a password on the terminal."""

    branch: str | None = None
    base: str | None = None
    prompts: bool = False
    draft: bool = False


class NameTaken(UsageError):
    """The branch is the base, the default branch, or somebody else's."""


class Ended(UsageError):
    """The pull request of this work is merged or closed."""

    def __init__(self, found: Found) -> None:
        super().__init__(f"{found.url} is {found.state}, so it takes no more work: name a new branch for another")
        self.url = found.url


class Destination:
    """Asks the forge and the remotes, which also tries both logins. Raises ZenmeshError.

    `owner` names the conversation, plan or review. `start` is the user's branch on which its work began.
    `default` names the branch, unless the user does so, or has done so before.
    """

    def __init__(self, top: Path, owner: str, start: str, default: str, wishes: Wishes) -> None:
        if os.environ.get("ZENMESH_SOCKET"):
            raise UsageError("an agent opens no pull request: only the user's own command does")
        self.top, self.owner, self.programs = top, owner, Programs(top, prompts=wishes.prompts)
        self._notes, self._has_named_base = Notes(top, owner), wishes.base is not None
        self.draft = wishes.draft
        noted = self._notes.read()
        self.branch = next(reversed(noted), default) if wishes.branch is None else wishes.branch
        self.pushed = noted.get(self.branch, Pushed())
        _check_names(top, self.branch, wishes.base)

        commands = KNOWN | UserSettings(settings_file(), lambda _: None).values.get(FORGES, {})
        remotes = Remotes(self.programs, start, commands)
        named, base = remotes.split(wishes.base or "")
        self.source = remotes.source(self.pushed.source)
        self.target = remotes.target(self.source, named or self.pushed.target)
        command = self._command_in(commands)
        self.forge = forge_for(command, self.programs, self.source, self.target, self.branch)

        found = self.forge.find()
        if found and found.state != "open" and found.url == self.pushed.url:
            raise Ended(found)
        self.open = found if found and found.state == "open" else None
        chosen = base or (self.open.base if self.open else "")
        usual = [name for name in (self.pushed.base, start, remotes.tracked_branch) if name not in ("", self.branch)]
        self.base, self.base_commit = self._find_base(chosen, usual)
        self.remote_commit = self._heads(self.source, [self.branch])[0].get(self.branch, "")
        if self.remote_commit and not (self.pushed.tips or git.commit_of(top, f"refs/heads/{self.branch}")):
            raise self.taken()

    def __str__(self) -> str:
        return f"from {self.source.name}/{self.branch} into {self.base} of {self.target.host}/{self.target.path}"

    def taken(self) -> UsageError:
        """Return the error for a branch of the remote that has nothing to do with this work."""
        return NameTaken(f"{self.source.name} has a branch {self.branch} with other work: name another one")

    def fetch(self) -> None:
        """Get the commits of the base and of the remote's branch. No ref moves."""
        wanted = (self.target, self.base, self.base_commit), (self.source, self.branch, self.remote_commit)
        options = "--quiet", "--no-tags", "--no-write-fetch-head", "--no-recurse-submodules", "--refmap="
        for remote, branch, commit in wanted:
            if commit and not git.commit_of(self.top, commit):
                self.programs.git("fetch", *options, "--", remote.location, f"refs/heads/{branch}")

    def remember(self) -> None:
        """Write `pushed` to disk. A later command then needs no option to find the same pull request."""
        if self.pushed.tips or self._has_named_base:  # until the first push, a guess is made anew each time
            self.pushed.source, self.pushed.target, self.pushed.base = self.source.name, self.target.name, self.base
        self._notes.save(self.branch, self.pushed)

    def _command_in(self, commands: dict[str, str]) -> str:
        host = self.source.host
        if host not in commands:
            return setting_for(self.programs, self.source)
        if commands[host] != KNOWN.get(host):
            self.programs.check_outside(settings_file(), f"chooses the command for {host}")
        return commands[host]

    def _find_base(self, chosen: str, usual: list[str]) -> tuple[str, str]:
        """Return `chosen`, or the first of `usual` that the target has, or its default branch; and the commit."""
        heads, default = self._heads(self.target, [chosen] if chosen else usual)
        self.default = default
        base = chosen or next((name for name in usual if name in heads), default)
        if base not in heads:
            what = f"branch {base}" if base else "default branch"
            raise UsageError(f"{self.target.name} has no {what}: push it first, or name another base")
        if self.branch in (base, default) and self.source.path == self.target.path:
            raise NameTaken(f"a pull request needs a branch of its own, not {self.branch}: name another one")
        return base, heads[base]

    def _heads(self, remote: Remote, names: list[str]) -> tuple[dict[str, str], str]:
        """Return the commits of some branches and of the default branch, and the name of that one."""
        patterns = (f"refs/heads/{name}" for name in names)
        lines = self.programs.git("ls-remote", "--symref", "--", remote.location, "HEAD", *patterns).splitlines()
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
            hint = ". A base in another repository is REMOTE/BRANCH, with a remote of yours" * (":" in name)
            raise UsageError(f"{name!r} is not a valid branch name{hint}")
