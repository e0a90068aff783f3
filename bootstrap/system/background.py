"""Starts a node as a background process, and stops a node regardless of how it was started."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from bootstrap.home.format import holder_of
from wire.errors import ZenmeshError
from zenmesh.common import launch

LOG = "node.log"  # in the home
STOP_S = 60.0  # in addition to the node's time for once-only actions
_LOOK_S = 0.05


def start(home: Path, variables: Mapping[str, str] | None = None) -> subprocess.Popen[bytes]:
    """Start the node in a new session. The previous run's log is kept next to the new one."""
    from bootstrap.system.service_variables import (
        environment_with_absolute_paths,  # it loads the configuration's modules
    )

    with suppress(FileNotFoundError):
        (home / LOG).replace(home / f"{LOG}.1")
    (home / LOG).touch(0o600)
    variables = launch.node_environment(environment_with_absolute_paths() if variables is None else variables)
    command = launch.command("frontends.cli", "run", "--home", str(home), "--log-format", "text")
    with (home / LOG).open("ab") as log:
        return subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=variables, cwd="/", start_new_session=True
        )


def stop(home: Path) -> bool:
    """Stop the node gracefully and wait for it to exit. Return False if it was not running.

    If the node runs as a service, it stays stopped until the next login, because the service manager does not restart
    a process that exits with status 0. Raises ZenmeshError or OSError.
    """
    if (pid := _node_of(home)) is None and _reported_pid(home) is None:
        return False
    if (pid := pid or _node_of(home)) is None:  # it may have started since the first check
        raise ZenmeshError(
            "the node is running, but its process is not visible here, for example because it is in another"
            " container: stop it where it was started"
        )
    began = time.monotonic()
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGTERM)
    while _node_of(home) == pid:
        if (waited_s := time.monotonic() - began) > STOP_S and waited_s > STOP_S + _stop_timeout_s(home):
            raise ZenmeshError(f"the node did not stop within {waited_s:.0f} s: it is safe to run `kill -9 {pid}`")
        time.sleep(_LOOK_S)
    return True


def _stop_timeout_s(home: Path) -> int:
    from bootstrap.home.home import Home  # lazy imports: they take longer than most stops
    from bootstrap.home.running_settings import running_setting

    return running_setting(Home(home), "stop_timeout_s", 0)


def _node_of(home: Path) -> int | None:
    """Return the PID of a home's node, or None if it is not running.

    On Linux, this works even if the node hangs. On other systems, the node must respond to a status request.
    """
    return holder_of(home) if sys.platform == "linux" else _reported_pid(home) or holder_of(home)


def _reported_pid(home: Path) -> int | None:
    """Return the PID that the home's node has in its own namespace, or None if no node responds."""
    from zenmesh import Client
    from zenmesh.client.session import session_of

    with suppress(ZenmeshError), Client(home) as node:
        return int(session_of(node).unchecked_status()["pid"])
    return None
