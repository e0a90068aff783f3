"""Runs a node as a user service. This module contains what systemd and launchd have in common.

The service file just runs `zenmesh run` for a home. Settings come from config.toml, and environment variables from
`service.env`. An upgrade can therefore rewrite the service file safely.
"""

from __future__ import annotations

import hashlib
import os
import re
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from bootstrap.home.format import DEFAULT_HOME
from bootstrap.system import versions
from bootstrap.system.service_variables import FILE
from mesh.storage.files import replace_file
from wire.errors import UsageError, ZenmeshError

CLOSE_S = 20  # after the once-only actions: the time to stop the agents and flush the writes
STOP_S = 30  # from SIGTERM to SIGKILL: `FINISH_ACTIONS_S` and `CLOSE_S`
MANAGER_S = 150  # the timeout of a manager's command; a restart is a stop, then a start of up to 90 s
_START = 'set -a; [ ! -e "$0" ] || . "$0"; exec "$@"'


@dataclass(frozen=True, slots=True)
class ServiceState:
    """A service's state: running, starting, restarting, stopped or failed.

    `exit_code` is the exit code of the service's most recent process.
    """

    state: str
    pid: int | None = None
    exit_code: int | None = None


class Service(ABC):
    """The user service that runs the node of one home. The service is not necessarily installed."""

    def __init__(self, home: Path) -> None:
        if not f"{home}{sys.executable}".isprintable():
            raise UsageError(
                f"{str(home)!r}: to install a service, the home and zenmesh paths must be printable UTF-8"
            )
        self.home = home
        self.name = "zenmesh"
        if home != Path(os.path.expanduser(DEFAULT_HOME)).resolve():
            words = re.findall(r"[A-Za-z0-9]+", home.name[:40])
            self.name = "-".join([self.name, *words, hashlib.sha256(os.fsencode(home)).hexdigest()[:8]])

    @property
    def command(self) -> list[str]:
        """The command that the service manager runs. It is a shell that loads `service.env` and execs the node."""
        # Refer to the launcher by module name: its path includes the Python version, which may change later.
        zenmesh = [sys.executable, "-P", "-m", "zenmesh_launcher", "frontends.cli"]
        if current := versions.current():
            zenmesh = [str(current / "bin" / "zenmesh")]
        return ["/bin/sh", "-c", _START, str(self.home / FILE), *zenmesh, "run", "--home", str(self.home)]

    @property
    def stop_s(self) -> int:
        """The time from SIGTERM to SIGKILL, which depends on the home's `stop_timeout_s`."""
        from bootstrap.home.home import Home

        with suppress(ZenmeshError):  # a service can outlive its home
            return Home(self.home).config().stop_timeout_s + CLOSE_S
        return STOP_S

    @classmethod
    def installed(cls, environments: Collection[Path] = ()) -> Iterator[Self]:
        """Yield the installed services that run zenmesh from one of the given Python environments.

        If `environments` is empty, the environments of the current installation are used.
        """
        environments = environments or versions.environments()
        for file in sorted(cls.directory().glob("zenmesh*")):
            command = cls.command_in(file) if file.is_file() else []
            if (
                command[:1] == ["/bin/sh"]
                and len(command) > 5
                and versions.environment_of(command[4]) in environments
            ):
                service = cls(Path(command[-1]))
                if service.file == file:
                    yield service

    def write(self) -> None:
        """Write the service file. Raises UsageError if an unrelated file has that name."""
        self.check_own()
        self.file.parent.mkdir(parents=True, exist_ok=True)
        replace_file(self.file, [self.content()])
        self.file.chmod(0o644)

    def check_own(self) -> None:
        """Raise UsageError if the service file exists but was not written by zenmesh for this home."""
        if os.path.lexists(self.file) and self.command_in(self.file)[-1:] != [str(self.home)]:
            raise UsageError(f"{self.file} was not written by zenmesh for this home: remove or rename it first")

    @staticmethod
    @abstractmethod
    def directory() -> Path:
        """Return the directory that contains the user's service files."""

    @staticmethod
    @abstractmethod
    def command_in(file: Path) -> list[str]:
        """Return the command in a service file created by `write`, or an empty list for any other file."""

    @property
    @abstractmethod
    def file(self) -> Path:
        """The path of the service's unit or plist file."""

    @abstractmethod
    def content(self) -> bytes:
        """Return the content of the service's file."""

    @abstractmethod
    def check_manager(self) -> None:
        """Raise UsageError, with instructions, if this user has no service manager."""

    @abstractmethod
    def start(self) -> None:
        """Start or restart the node, and enable it to start at each login. Raises ZenmeshError."""

    @abstractmethod
    def rewrite(self) -> None:
        """Rewrite the service file for the next start, without affecting a running node."""

    @abstractmethod
    def is_started(self) -> bool:
        """Return True if the service manager is currently supervising the node."""

    @abstractmethod
    def restart(self) -> None:
        """Stop the node, and start it again. Raises ZenmeshError."""

    def refresh(self) -> bool:
        """Rewrite the service file and restart the node if it is running. Return whether it was restarted."""
        self.rewrite()
        if started := self.is_started():
            self.restart()
        return started

    @abstractmethod
    def remove(self) -> None:
        """Stop the node, and remove the service file."""

    @abstractmethod
    def state(self) -> ServiceState:
        """Return the service's state, as reported by the service manager."""

    @abstractmethod
    def lingers(self) -> bool | None:
        """Return whether the service runs while the user is logged out, or None if there is no such setting."""

    @abstractmethod
    def log_command(self, lines: int, follow: bool) -> list[str]:
        """Return the shell command that prints the end of the service's log, limited to `lines` lines."""

    def log(self, lines: int) -> list[str]:
        """Return the end of the service's log, limited to `lines` lines.

        Return an empty list if it cannot be read.
        """
        return manage(self.log_command(lines, follow=False), check=False).stdout.splitlines()


def manage(
    command: Sequence[str], *, check: bool = True, timeout_s: int = MANAGER_S
) -> subprocess.CompletedProcess[str]:
    """Run a service manager command. Raises ZenmeshError."""
    try:
        ran = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace", timeout=timeout_s
        )
    except OSError as error:
        ran = subprocess.CompletedProcess(command, 127, "", error.strerror or "")
    except subprocess.TimeoutExpired:
        ran = subprocess.CompletedProcess(command, 124, "", f"timed out after {timeout_s} s")
    if check and ran.returncode:
        raise ZenmeshError(f"`{' '.join(command)}` failed: {' '.join(ran.stderr.split())}")
    return ran
