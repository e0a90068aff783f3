"""Chooses the git remote to push the branch to, and the remote in which to open the pull request.

Remote URLs and SSH host aliases are resolved by running git and ssh.
"""

from __future__ import annotations

import os
import re
import shlex
import tempfile
from collections.abc import Container
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

from zenmesh.coding.conversation.pulls.programs import Programs
from zenmesh.errors import OperationFailed, UsageError
from zenmesh.files.git import git
from zenmesh.files.git.command import check_login

_OVER_HTTPS_PORT = {"ssh.github.com": "github.com", "altssh.gitlab.com": "gitlab.com"}
_UNNAMED = "zenmesh-unnamed"  # a temporary remote name, for asking git about a URL
_PRINTS_ARGUMENTS = {"GIT_SSH_COMMAND": r"printf '%s\0' >&2", "GIT_SSH_VARIANT": "ssh", "GIT_ALLOW_PROTOCOL": "ssh"}


@dataclass(frozen=True, slots=True)
class Remote:
    """A repository on a forge."""

    name: str  # the remote's name, or `url` if it has none
    host: str  # without a port, since the SSH port says nothing about the API
    path: str  # such as "group/project"
    location: str  # for `git fetch`: the remote's name, or its push URL if that differs from its fetch URL
    url: str = ""  # as the forge spells it, without a password
    for_push: str = ""  # for `git push`: the remote's name, or the URL in the branch's settings


class Address(NamedTuple):
    """The parts of a URL. For an SSH URL, `ssh` holds the arguments that git passes to ssh."""

    host: str
    path: str
    ssh: tuple[str, ...] = ()


class Remotes:
    """A repository's git remotes, for work that began on the branch `start`.

    `hosts` lists the hosts for which the type of forge is known.
    """

    def __init__(self, programs: Programs, start: str, hosts: Container[str]) -> None:
        self._programs = programs
        self._hosts = hosts
        self.names = self._ask("remote").splitlines()
        tracked = self._setting(f"branch.{start}.remote")
        self._tracked = tracked if tracked in self.names else ""
        self._pushed_to = self._push_remote(start)
        self._names_fork = self._pushed_to != tracked or bool(self._setting("remote.pushDefault"))
        self.tracked_ref = self._setting(f"branch.{start}.merge")
        self.tracked_branch = self.tracked_ref.removeprefix("refs/heads/") if self._tracked else ""
        # `gh pr checkout` and `glab mr checkout` write the URL of a contributor's fork in place of a remote.
        self.fork_branch = self.tracked_ref.removeprefix("refs/heads/") if self._is_url(tracked) else ""

    def split(self, base: str) -> tuple[str, str]:
        """Split a name such as "upstream/main" into its remote and branch.

        For a plain branch name, there is no remote.
        """
        remote = max((name for name in self.names if base.startswith(f"{name}/")), key=len, default="")
        return remote, base.removeprefix(f"{remote}/") if remote else base

    def source(self, earlier: str = "") -> Remote:
        """Return the remote to push to. Raises UsageError.

        This is normally the remote that a plain `git push` would use. However, if that remote is named `upstream` and
        was not explicitly configured for pushing, `origin` is preferred.
        """
        choices = [earlier, "origin", self._tracked]
        if self._names_fork or self.fork_branch:
            choices.insert(0, self._pushed_to)
        elif self._pushed_to != "upstream":
            choices.insert(1, self._pushed_to)
        if len(self.names) == 1:
            choices += self.names
        for name in choices:
            if name in self.names or (name == self._pushed_to and self._is_url(name)):
                return self._read(name, for_push=True)
        if not self.names:
            raise UsageError(
                "a pull request requires a remote, but the repository has none: add one with `git remote add`"
            )
        raise UsageError(
            f"cannot choose among the remotes {', '.join(self.names)}: run `git config remote.pushDefault NAME`"
        )

    def target(self, source: Remote, named: str = "") -> Remote:
        """Return the remote in which to open the pull request. Raises UsageError.

        If `named` is given, that remote is used. Otherwise, if `source` is a fork, its upstream repository is used.
        """
        if named in self.names:
            if (remote := self._read(named)).host != source.host:
                advice = "select your fork with `git config remote.pushDefault NAME`"
                raise UsageError(f"{named} is on {remote.host}, but the branch would go to {source.host}: {advice}")
            return remote
        if source.name == self._tracked != "origin" and not self._names_fork:  # a second project, not a fork
            return self._first_beside(source, [*self._chosen(), source.name])
        return self.project_of(source)

    def project_of(self, fork: Remote) -> Remote:
        """Return the remote that is most likely the upstream of `fork`, or `fork` itself if there is none."""
        tracked = "" if self._tracked == fork.name else self._tracked
        return self._first_beside(fork, [*self._chosen(), "upstream", tracked, "origin", fork.name])

    def _chosen(self) -> list[str]:
        keys = ("gh-resolved", "glab-resolved")  # `gh repo set-default` writes the first
        return [name for name in self.names for key in keys if self._setting(f"remote.{name}.{key}") == "base"]

    def _first_beside(self, source: Remote, names: list[str]) -> Remote:
        remotes = (self._read(name) for name in names if name in self.names)
        return next((remote for remote in remotes if remote.host == source.host), source)

    def _push_remote(self, branch: str) -> str:
        """Return the remote or URL that a plain `git push` uses on a branch, if one is configured."""
        rows = self._ask("for-each-ref", "--format=%(refname) %(push:remotename)", f"refs/heads/{branch}")
        found = dict(row.partition(" ")[::2] for row in rows.splitlines())
        if name := found.get(f"refs/heads/{branch}"):
            return name
        # The branch does not exist.
        return self._setting("remote.pushDefault") or self._setting(f"branch.{branch}.remote")

    def _is_url(self, remote: str) -> bool:
        return remote not in self.names and ("/" in remote or ":" in remote)

    def _read(self, name: str, for_push: bool = False) -> Remote:
        fetched, pushed = self._urls(name)
        url = pushed if for_push else fetched
        written = (for_push and self._setting(f"remote.{name}.pushurl")) or self._setting(f"remote.{name}.url")
        spelled = url
        address = parse_url(url)
        # With `url.*.insteadOf`, either spelling may be the forge's: the other is a shorthand, or a mirror.
        if address.host not in self._hosts and (other := parse_url(written or name)).host in self._hosts:
            spelled = written or name
            address = other
        host = address.host
        if host not in self._hosts and address.ssh:
            host = self._behind_alias(address)
        public = f"git@{host}:{address.path}.git" if address.ssh else re.sub(r"(?<=://)[^/]*@", "", spelled)
        location = name if url == fetched else url
        return Remote(name if name in self.names else public, host, address.path, location, public, name)

    def _urls(self, remote: str) -> tuple[str, str]:
        """Return git's fetch and push URLs, after applying the `insteadOf` settings."""
        if remote in self.names:
            fetched = self._ask("remote", "get-url", "--", remote)
            return fetched, self._ask("remote", "get-url", "--push", "--", remote)
        rows = self._ask("-c", f"remote.{_UNNAMED}.url={remote}", "remote", "--verbose").splitlines()
        urls = [row.partition("\t")[2].rpartition(" ")[0] for row in rows if row.startswith(f"{_UNNAMED}\t")]
        return urls[0], urls[-1]

    def _behind_alias(self, address: Address) -> str:
        """Resolve an SSH host alias to the real host name, using the user's ssh configuration."""
        check_login(self._programs.top, git.environment())
        ssh = os.environ.get("GIT_SSH_COMMAND") or self._setting("core.sshCommand")
        ssh = ssh or shlex.quote(os.environ.get("GIT_SSH", "ssh"))
        names = [address.host]
        with suppress(UsageError, OperationFailed):
            settings = self._programs.run(["sh", "-c", f'{ssh} -G "$@"', "ssh", *address.ssh])
            names += re.findall(r"^hostname (\S+)$", settings, re.MULTILINE)
        hosts = [_OVER_HTTPS_PORT.get(name, name) for name in names]
        return next((host for host in hosts if host in self._hosts), hosts[-1])

    def _setting(self, name: str) -> str:
        return self._ask("config", "--get", name)

    def _ask(self, *arguments: str) -> str:
        return os.fsdecode(git.run(self._programs.top, *arguments, codes=(0, 1)).stdout).strip()


def parse_url(url: str) -> Address:
    """Parse a remote's URL, dropping any password. For a local directory, the host is `localhost`."""
    host = "localhost"
    path = url
    if arguments := _ssh_arguments(url):
        host = arguments[-2].rpartition("@")[2]
        path = shlex.split(arguments.pop())[-1]
    elif "://" in url:
        with suppress(ValueError):
            parts = urlsplit(url)
            host = parts.hostname or host
            path = unquote(parts.path)
    return Address(host.lower().removeprefix("www."), path.strip("/").removesuffix(".git"), tuple(arguments))


def _ssh_arguments(url: str) -> list[str]:
    """Return the arguments (options, host and command) that git would pass to ssh for `url`, without connecting."""
    if ":" not in url or url.startswith(("http://", "https://")):
        return []
    with tempfile.TemporaryDirectory(prefix="zenmesh-") as empty:
        done = git.run(Path(empty), "ls-remote", "--", url, codes=(128,), scratch=True, variables=_PRINTS_ARGUMENTS)
    return list(map(os.fsdecode, git.names(done.stderr)))
