"""Chooses the remote that gets the branch and the one that gets the pull request, and reads their URLs."""

from __future__ import annotations

import os
import re
from collections.abc import Container
from contextlib import suppress
from dataclasses import dataclass
from urllib.parse import unquote, urlsplit

from zenmesh.conversation.pulls.programs import Programs
from zenmesh.errors import OperationFailed, UsageError
from zenmesh.files.git import git

_LIKE_SCP = re.compile(r"(?:[^@/]+@)?(\[[^\]]+\]|[^:/]+):(?!//)(.*)")
_OVER_HTTPS_PORT = {"ssh.github.com": "github.com", "altssh.gitlab.com": "gitlab.com"}


@dataclass(frozen=True, slots=True)
class Remote:
    """A repository on a forge."""

    name: str
    host: str  # without a port: that of ssh says nothing about the API
    path: str  # such as "group/project"
    location: str  # for `git fetch`: the remote's name, or its URL for pushes if that is another
    url: str = ""  # as the forge spells it, without a password


class Remotes:
    """The remotes of a repository, for work that began on the branch `start`. `hosts` have a known forge."""

    def __init__(self, programs: Programs, start: str, hosts: Container[str]) -> None:
        self._programs, self._hosts = programs, hosts
        self.names = self._ask("remote").splitlines()
        tracked = self._setting(f"branch.{start}.remote")
        self._tracked = tracked if tracked in self.names else ""
        self._for_pushes = self._setting(f"branch.{start}.pushRemote") or self._setting("remote.pushDefault")
        self.tracked_branch = self._tracked and self._setting(f"branch.{start}.merge").removeprefix("refs/heads/")

    def split(self, base: str) -> tuple[str, str]:
        """Split "upstream/main" into remote and branch. A plain branch has no remote."""
        remote = max((name for name in self.names if base.startswith(f"{name}/")), key=len, default="")
        return remote, base.removeprefix(f"{remote}/") if remote else base

    def source(self, earlier: str = "") -> Remote:
        """Return the remote that gets the branch. Raises UsageError."""
        if not self.names:
            raise UsageError("a pull request needs a remote, and the repository has none: `git remote add` makes one")
        tracked = "" if self._tracked == "upstream" else self._tracked
        only = self.names[0] if len(self.names) == 1 else ""
        for name in (self._for_pushes, earlier, tracked, "origin", self._tracked, only):
            if name in self.names:
                return self._read(name, for_push=True)
        raise UsageError(f"choose among the remotes {', '.join(self.names)}: `git config remote.pushDefault NAME`")

    def target(self, source: Remote, named: str = "") -> Remote:
        """Return the remote that gets the pull request: `named`, or the project of a fork. Raises UsageError."""
        if named in self.names:
            if (remote := self._read(named)).host != source.host:
                advice = "`git config remote.pushDefault NAME` names your fork"
                raise UsageError(f"{named} is on {remote.host}, but the branch would go to {source.host}: {advice}")
            return remote
        keys = ("gh-resolved", "glab-resolved")  # `gh repo set-default` writes the first
        chosen = [name for name in self.names for key in keys if self._setting(f"remote.{name}.{key}") == "base"]
        names = [name for name in (*chosen, "upstream", self._tracked, "origin", source.name) if name in self.names]
        if source.name == self._tracked != "origin" and not self._for_pushes:  # a second project, not a fork
            names = [*chosen, source.name]
        return next((remote for remote in map(self._read, names) if remote.host == source.host), source)

    def _read(self, name: str, for_push: bool = False) -> Remote:
        fetched = self._ask("remote", "get-url", "--", name)
        url = self._ask("remote", "get-url", "--push", "--", name) if for_push else fetched
        written = (for_push and self._setting(f"remote.{name}.pushurl")) or self._setting(f"remote.{name}.url")
        # With `url.*.insteadOf`, either spelling may be the forge's: the other is a shorthand, or a mirror.
        (host, path, by_ssh), spelled = parse_url(url), url
        if host not in self._hosts and (other := parse_url(written))[0] in self._hosts:
            (host, path, by_ssh), spelled = other, written
        if host not in self._hosts and by_ssh:
            host = self._behind_alias(host)
        public = f"git@{host}:{path}.git" if by_ssh else re.sub(r"(?<=://)[^/]*@", "", spelled)
        return Remote(name, host, path, name if url == fetched else url, public)

    def _behind_alias(self, host: str) -> str:
        """Return the host for which `host` stands in the user's settings of ssh, if that has a known forge."""
        names = [host]
        with suppress(UsageError, OperationFailed):
            names += re.findall(r"^hostname (\S+)$", self._programs.run(["ssh", "-G", "--", host]), re.MULTILINE)
        return next((real for name in names if (real := _OVER_HTTPS_PORT.get(name, name)) in self._hosts), host)

    def _setting(self, name: str) -> str:
        return self._ask("config", "--get", name)

    def _ask(self, *arguments: str) -> str:
        return os.fsdecode(git.run(self._programs.top, *arguments, codes=(0, 1)).stdout).strip()


def parse_url(url: str) -> tuple[str, str, bool]:
    """Return the host and the path of a remote's URL, and whether git reaches it by ssh. Passwords are dropped."""
    host, path, by_ssh = "localhost", url, False
    if found := _LIKE_SCP.fullmatch(url):
        host, path, by_ssh = found[1].strip("[]"), found[2], True
    elif "://" in url:
        with suppress(ValueError):
            parts = urlsplit(url)
            host, path, by_ssh = parts.hostname or host, unquote(parts.path), "ssh" in parts.scheme
    return host.lower().removeprefix("www."), path.strip("/").removesuffix(".git"), by_ssh
