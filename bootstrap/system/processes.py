"""Finds the processes that are running from a zenmesh installation, such as nodes, chats and relays."""

from __future__ import annotations

import json
import os
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import psutil

from bootstrap.system.background import LOG
from bootstrap.system.versions import environment_of


@dataclass(frozen=True, slots=True)
class Running:
    """A process and the Python environment that it runs from.

    If the process is one of this user's nodes, `home` is that node's home.
    """

    process: psutil.Process
    environment: Path
    command: list[str]
    home: Path | None

    def is_in_background(self) -> bool:
        """Return True if this process is a node that `background.start` started.

        Such a node is a session leader and has its home's node.log open.
        """
        with suppress(psutil.Error, OSError):
            if self.home is not None and os.getsid(self.process.pid) == self.process.pid:
                return any(Path(file.path) == self.home / LOG for file in self.process.open_files())
        return False


def running_from(environments: Collection[Path]) -> Iterator[Running]:
    """Yield the processes that are running from one of `environments`, except the current process."""
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            command = process.cmdline()
            found = [one for one in environments if _runs_from(command, one)]
            if found and process.pid != os.getpid():
                yield Running(process, found[0], command, _home_of(process, command))


def _runs_from(command: list[str], environment: Path) -> bool:
    """Return True if the command line `command` runs a program from the Python environment `environment`.

    The first few arguments are checked, not just argv[0], because some Python builds on macOS replace argv[0].
    """
    paths = [word for word in command[:3] if os.path.isabs(word)]
    return any(environment_of(path).is_relative_to(environment) for path in paths)


def _home_of(process: psutil.Process, command: list[str]) -> Path | None:
    """If `process` is one of this user's nodes, return its home. Otherwise, return None.

    A node's command line always ends with the argument `node_process`, followed by its options as JSON (see
    `frontends.cli.node_process`).
    """
    if command[-2:-1] != ["node_process"] or process.uids().real != os.getuid():
        return None
    return Path(process.cwd(), json.loads(command[-1])["home"]).resolve()
