"""Runs a node as a launchd agent. This follows Apple's manual pages, but has never been run on a Mac."""

from __future__ import annotations

import os
import plistlib
import re
import time
from pathlib import Path
from xml.parsers.expat import ExpatError

from bootstrap.system.service import STOP_S, Service, ServiceState, manage
from wire.errors import UsageError
from zenmesh.common.directories import user_home

_LOOK_AGAIN_S = 0.2


class LaunchdService(Service):
    """A launchd service. Its file is in ~/Library/LaunchAgents, and its log in ~/Library/Logs."""

    def __init__(self, home: Path) -> None:
        super().__init__(home)
        self._domain = f"gui/{os.geteuid()}"
        self._target = f"{self._domain}/{self.name}"
        self._log = user_home() / "Library" / "Logs" / f"{self.name}.log"

    @staticmethod
    def directory() -> Path:
        return user_home() / "Library" / "LaunchAgents"

    @staticmethod
    def command_in(file: Path) -> list[str]:
        try:
            return list(plistlib.loads(file.read_bytes())["ProgramArguments"])
        except (OSError, ValueError, KeyError, TypeError, ExpatError):
            return []

    @property
    def file(self) -> Path:
        return self.directory() / f"{self.name}.plist"

    @property
    def command(self) -> list[str]:
        """The command, with ZENMESH_LAUNCHD_PID set so that the node can tell that launchd started it.

        This affects the node's exit code, because launchd restarts a service after any non-zero exit code.
        """
        shell, option, script, *arguments = super().command
        return [shell, option, f"export ZENMESH_LAUNCHD_PID=$$; {script}", *arguments]

    def content(self) -> bytes:
        job = {
            "Label": self.name,
            "ProgramArguments": self.command,
            "RunAtLoad": True,
            "KeepAlive": {"SuccessfulExit": False},
            "ExitTimeOut": self.stop_s,
            "EnvironmentVariables": {"ZENMESH_ROTATE_LOG": str(self._log)},  # launchd never rotates the log
            "StandardOutPath": str(self._log),
            "StandardErrorPath": str(self._log),
        }
        return plistlib.dumps(job).replace(b"<plist ", b"<!-- By zenmesh. Not tested on a Mac. -->\n<plist ", 1)

    def check_manager(self) -> None:
        if manage(["launchctl", "print", self._domain], check=False).returncode:
            raise UsageError("launchd only runs services for a user who is logged in to the desktop")

    def start(self) -> None:
        self._unload()
        self._log.parent.mkdir(parents=True, exist_ok=True)
        manage(["launchctl", "enable", self._target])
        manage(["launchctl", "bootstrap", self._domain, str(self.file)])

    def rewrite(self) -> None:
        self.write()

    def is_started(self) -> bool:
        return self._printed() is not None

    def restart(self) -> None:
        self.start()

    def remove(self) -> None:
        self._unload()
        self.file.unlink(missing_ok=True)

    def state(self) -> ServiceState:
        printed = self._printed()
        if printed is None:
            return ServiceState("stopped")
        if pid := re.search(r"^\s*pid = (\d+)", printed, re.MULTILINE):
            return ServiceState("running", int(pid[1]))
        if code := re.search(r"^\s*last exit code = (\d+)", printed, re.MULTILINE):
            return ServiceState("restarting", None, int(code[1])) if int(code[1]) else ServiceState("stopped")
        return ServiceState("starting")

    def lingers(self) -> None:
        return None

    def log_command(self, lines: int, follow: bool) -> list[str]:
        return ["tail", "-n", str(lines), *["-F"] * follow, str(self._log)]

    def _printed(self) -> str | None:
        ran = manage(["launchctl", "print", self._target], check=False)
        return None if ran.returncode else ran.stdout

    def _unload(self) -> None:
        """Unload the service and wait for the node to stop.

        `launchctl bootout` may return early, and `launchctl bootstrap` fails while the old node is still running.
        """
        manage(["launchctl", "bootout", self._target], check=False)
        deadline = time.monotonic() + self.stop_s + STOP_S
        while self._printed() is not None and time.monotonic() < deadline:
            time.sleep(_LOOK_AGAIN_S)
