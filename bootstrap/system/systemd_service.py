"""Runs a node as a systemd user unit."""

from __future__ import annotations

import os
import pwd
import re
import shlex
from pathlib import Path

from bootstrap.system.service import MANAGER_S, Service, ServiceState, manage
from lending.sandbox.platforms import Platform, platform_of
from wire.errors import UsageError
from zenmesh.common.directories import config_directory

_HEAD = "# Written by `zenmesh service install`, and again at each upgrade."
_UNIT = """\
{head}
# Add your own settings, such as MemoryMax=, with `systemctl --user edit {name}`.
[Unit]
Description=zenmesh node in {home}/
# Keep restarting until the network or disk is available again, however long that takes.
StartLimitIntervalSec=0

[Service]
Type=notify
# Loading a large home on a busy machine can take minutes. A timeout would restart the node before it ever finished.
TimeoutStartSec=infinity
ExecStart={command}
SyslogIdentifier=zenmesh
Restart=on-failure
RestartSec=5
# Restarting does not fix a configuration error.
RestartPreventExitStatus=2
# The node waits for once-only actions, stops its agents itself and saves their work.
KillMode=mixed
TimeoutStopSec={stop_s}
# If the kernel kills an agent (out of memory), keep the node running. If systemd-oomd kills the unit, it restarts.
OOMPolicy=continue
# Protect*=, Private*=, Restrict*= and NoNewPrivileges= can prevent the agents' sandbox from starting.

[Install]
WantedBy=default.target
"""
_RUNTIME = "/run/user"
_STATES = {"active": "running", "reloading": "running", "activating": "starting", "failed": "failed"}
_NO_MANAGER = {
    Platform.WSL1: (
        "WSL 1 does not support systemd: switch to WSL 2 by running `wsl --set-version DISTRIBUTION 2` in Windows"
    ),
    Platform.WSL2: (
        "add systemd=true under [boot] in /etc/wsl.conf, then run `wsl --shutdown` in Windows. If the setting is"
        " already there, try `sudo systemctl restart user@$UID`"
    ),
    Platform.CONTAINER: "in a container, use `zenmesh up` as the container's command and set a restart policy",
    None: "log in as this user (ssh works, but su and sudo do not), or run `zenmesh up` in a terminal",
}


class SystemdService(Service):
    """A systemd user service. Its unit is in ~/.config/systemd/user, and its log in the journal."""

    def __init__(self, home: Path) -> None:
        super().__init__(home)
        self._unit = f"{self.name}.service"
        # XDG_RUNTIME_DIR is unset under cron, is another user's under su, and may lack systemd under WSL.
        places = (os.environ.get("XDG_RUNTIME_DIR"), f"{_RUNTIME}/{os.geteuid()}")
        if found := next((place for place in places if place and os.path.exists(f"{place}/systemd/private")), None):
            os.environ["XDG_RUNTIME_DIR"] = found

    @staticmethod
    def directory() -> Path:
        return config_directory() / "systemd" / "user"

    @staticmethod
    def command_in(file: Path) -> list[str]:
        try:
            text = file.read_text("utf-8")
            line = re.search(r"^ExecStart=(.*)$", text, re.MULTILINE)
            words = shlex.split(line[1]) if line and text.startswith(_HEAD) else []
        except (OSError, ValueError):
            return []
        return [word.replace("$$", "$").replace("%%", "%") for word in words]

    @property
    def file(self) -> Path:
        return self.directory() / self._unit

    def content(self) -> bytes:
        command = " ".join(map(_quoted, self.command))
        return _UNIT.format(
            stop_s=self.stop_s, head=_HEAD, name=self.name, home=str(self.home).replace("%", "%%"), command=command
        ).encode()

    def check_manager(self) -> None:
        if not self._has_manager():
            raise UsageError(
                "cannot manage the service, because systemd is not running for this user:"
                f" {_NO_MANAGER[platform_of()]}"
            )

    def start(self) -> None:
        self._systemctl("enable", str(self.file))  # by its path: the manager may have another $XDG_CONFIG_HOME
        self.restart()

    def rewrite(self) -> None:
        self.write()
        if self._has_manager():
            self._systemctl("daemon-reload")

    def is_started(self) -> bool:
        return self._has_manager() and self.state().state not in ("stopped", "failed")

    def restart(self) -> None:
        self._systemctl("restart", self._unit)

    def remove(self) -> None:
        managed = self._has_manager()
        if managed:
            self._systemctl("stop", self._unit, check=self.state().pid is not None)
            self._systemctl("reset-failed", self._unit, check=False)
            self._systemctl("disable", self._unit, check=False)
        (self.directory() / "default.target.wants" / self._unit).unlink(missing_ok=True)
        self.file.unlink(missing_ok=True)
        if managed:
            self._systemctl("daemon-reload")

    def state(self) -> ServiceState:
        shown = self._systemctl("show", "--property=ActiveState,SubState,MainPID,ExecMainStatus", self._unit)
        facts = dict(line.split("=", 1) for line in shown.splitlines())
        waits = facts["SubState"].startswith("auto-restart")
        state = "restarting" if waits else _STATES.get(facts["ActiveState"], "stopped")
        return ServiceState(state, int(facts["MainPID"]) or None, int(facts["ExecMainStatus"]) or None)

    def lingers(self) -> bool:
        try:
            return os.path.exists(f"/var/lib/systemd/linger/{pwd.getpwuid(os.geteuid()).pw_name}")
        except KeyError:
            return False

    def log_command(self, lines: int, follow: bool) -> list[str]:
        options = ["--quiet", "--no-pager", "--all", "--output=cat", f"--lines={lines}", *["--follow"] * follow]
        return ["journalctl", f"--user-unit={self._unit}", *options]

    def _has_manager(self) -> bool:
        return manage(["systemctl", "--user", "show", "--property=Version"], check=False).returncode == 0

    def _systemctl(self, *words: str, check: bool = True) -> str:
        timeout_s = MANAGER_S + (self.stop_s if words[0] in ("stop", "restart") else 0)
        return manage(["systemctl", "--user", *words], check=check, timeout_s=timeout_s).stdout


def _quoted(word: str) -> str:
    """Quote one argument for a systemd unit's command line, escaping `%` (specifiers) and `$` (variables)."""
    if re.fullmatch(r"[A-Za-z0-9_./-]+", word):
        return word
    return '"' + re.sub(r'[\\"]', r"\\\g<0>", word).replace("%", "%%").replace("$", "$$") + '"'
