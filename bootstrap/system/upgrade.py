"""The last steps of `install.sh`: restart running nodes so that they use this version, and remove old versions."""

from __future__ import annotations

import shlex
import shutil
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from bootstrap.system import background, versions
from bootstrap.system.managers import service_class
from bootstrap.system.processes import Running, running_from
from wire.errors import ZenmeshError
from zenmesh import Client
from zenmesh.client.session import session_of

TURNS_S = 600.0  # maximum wait for a node's agents, after which they are stopped as by `zenmesh down`
START_S = 90.0
_LOOK_S = 0.5


class Installation:
    """All versions of zenmesh that `install.sh` has installed for this user.

    `earlier` lists the environments that older install scripts created outside the `versions` directory. A failure in
    one home is added to `failures` and does not affect the other homes.
    """

    def __init__(self, earlier: list[Path], say: Callable[[str], None]) -> None:
        self._all = list(dict.fromkeys([*versions.environments(), *earlier]))
        self._old = [one for one in self._all if one != versions.environment_of(sys.executable)]
        self._services = list(service_class().installed(self._all))
        self._say = say
        self.failures: list[str] = []

    def rewrite_services(self) -> None:
        """Update each service so that it runs this version the next time that it starts."""
        for service in self._services:
            with self._attempt(service.home):
                service.rewrite()

    def restart_nodes(self) -> None:
        """Restart services and background nodes.

        Nodes that were started in a terminal are left running, because nothing would restart them.
        """
        for service in self._services:
            with self._attempt(service.home):
                if service.is_started():
                    self._wait_for_agents(service.home)
                    service.restart()
                    self._say(f"Restarted the service for {service.home}")
        for home, node in self._nodes().items():
            if node.is_in_background():
                with self._attempt(home):
                    self._wait_for_agents(home)
                    self._restart_in_background(home, node.process)

    def remove_unused(self) -> None:
        """Remove unused old versions, and report each process that is still running an old version."""
        left = list(running_from(self._old))
        pids = {one.process.pid for one in left}
        for one in left:
            with suppress(psutil.Error):
                if one.home or pids.isdisjoint(parent.pid for parent in one.process.parents()):
                    self._say(
                        f"{_name(one)} (process {one.process.pid}) will keep running the old version until you"
                        " restart it."
                    )
        if self.failures:  # a service may still refer to an old version
            return
        used = {one.environment for one in left}
        if current := versions.current():  # another run of the script may have switched the link
            used.add(current.resolve())
        for environment in set(self._old) - used:
            is_version = environment in versions.environments()
            shutil.rmtree(environment.parent if is_version else environment, ignore_errors=True)

    def uninstall_nodes(self) -> None:
        """Remove the services, and stop all other nodes."""
        for service in self._services:
            with self._attempt(service.home):
                service.remove()
                self._say(f"Removed the service for {service.home}")
        for home in self._nodes():
            with self._attempt(home):
                background.stop(home)
                self._say(f"Stopped the node in {home}")

    def _nodes(self) -> dict[Path, Running]:
        return {one.home: one for one in running_from(self._all) if one.home}

    def _wait_for_agents(self, home: Path) -> None:
        node = self._nodes().get(home)
        # An older install script has already replaced this node's files.
        if node is None or node.environment not in self._old:
            return
        if _busy_agents(home):
            waiting = f"Waiting up to {TURNS_S / 60:.0f} minutes for the agents in {home} to finish their turns."
            self._say(f"{waiting} Press Ctrl-C to leave that node on the old version.")
        deadline = time.monotonic() + TURNS_S
        while _busy_agents(home) and time.monotonic() < deadline:
            time.sleep(_LOOK_S)

    def _restart_in_background(self, home: Path, process: psutil.Process) -> None:
        try:
            variables = process.environ()  # its pools may read their API keys from the environment
        except psutil.NoSuchProcess:  # its user has stopped it meanwhile
            return
        background.stop(home)
        started = background.start(home, variables)
        deadline = time.monotonic() + START_S
        while _busy_agents(home) is None:
            if started.poll() is not None or time.monotonic() > deadline:
                raise ZenmeshError(f"the node failed to restart: see {home / background.LOG}")
            time.sleep(_LOOK_S)
        self._say(f"Restarted the background node in {home}")

    @contextmanager
    def _attempt(self, home: Path) -> Iterator[None]:
        try:
            yield
        except (ZenmeshError, OSError, psutil.Error) as error:
            self.failures.append(f"{home}: {error}")


def _name(running: Running) -> str:
    """Return a display name for a process. A node is identified by its home, and any other process by its command.

    Arguments that may be secret are omitted from the command.
    """
    if running.home:
        return f"The node in {running.home}"
    words = [Path(word).name for word in running.command[1:3] if word.isprintable()]
    return f"`{shlex.join(words)}`"


def _busy_agents(home: Path) -> int | None:
    """Return the number of busy agents on a node, or None if the node does not respond."""
    with suppress(ZenmeshError), Client(home) as node:
        return int(session_of(node).unchecked_status().get("work", {}).get("agents_busy", 0))
    return None
