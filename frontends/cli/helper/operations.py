"""The operations of the helper process.

Each operation imports its modules lazily, since a helper may only ever serve one operation.
"""

from __future__ import annotations

import os
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from chaos.live.cluster import LiveCluster
    from chaos.live.controller import Controller
    from frontends.cli.lending.lend_change import Lent
    from frontends.cli.work.trust import Trusted

_PATHS = ("key_file", "knows", "works_on")
_START_ARGUMENTS = (
    "swarm",
    "project",
    "federation",
    "bootstrap",
    "secret_file",
    "expect",
    "listen",
    "mdns",
    "autopilot",
)


class Operations:
    """Each public method is an operation. `cleanup` is closed when the helper exits."""

    def __init__(self, cleanup: ExitStack) -> None:
        self._cleanup = cleanup
        self._cluster: LiveCluster | None = None
        self._controller: Controller | None = None

    def start(self, swarms: list[str], directory: str | None, config: dict[str, Any], faults: bool) -> dict[str, str]:
        """Start a local federation, and return its directory.

        If `faults` is true, faults can then be injected by calling `test()`.
        """
        from frontends.cli.helper.forking import launch_node, preload_node

        preload_node()
        from chaos.live.local import local_cluster

        cluster = local_cluster(swarms, Path(directory) if directory else None, config, launch_node, faults=faults)
        self._cluster = self._cleanup.enter_context(cluster)
        if faults:
            from chaos.live.controller import Controller

            self._controller = Controller(self._cluster)
        return {"directory": str(self._cluster.directory)}

    def test(self, method: str, arguments: dict[str, Any]) -> dict[str, object]:
        """Call a method of the federation's `Controller`, for example to inject a fault."""
        return {"value": getattr(self._controller, method)(**arguments)}

    def configure(self, home: str | None, config: dict[str, Any], **new_home: Any) -> dict[str, bool]:
        """Save `config` in a home's config.toml. A missing home is created with the options `new_home`."""
        from bootstrap.home.config import check_new_config, flatten_tables
        from bootstrap.home.format import holder_of
        from bootstrap.home.running_settings import needs_restart
        from frontends.cli.first_steps.up import open_or_create_home
        from frontends.cli.maintenance.service import save_options
        from wire.errors import UsageError

        for name in config:
            if name in (*_START_ARGUMENTS, "agents"):
                instead = "lend()" if name == "agents" else f"start_node({name}=...)"
                raise UsageError(f"config: {name} cannot be set here: use {instead}")
        check_new_config({"swarm": "any", "project": "any", **config})
        found = open_or_create_home(home, **new_home, tell=lambda _: None)
        settings = flatten_tables(config)
        is_outdated = holder_of(found.path) is not None and needs_restart(found, settings)
        save_options(found, settings)
        return {"needs_restart": is_outdated}

    def lend(
        self, home: str, type_: str, given: dict[str, Any], cwd: str, search: list[str], force: bool = False
    ) -> Lent:
        """Add or update a pool. This is equivalent to running `zenmesh lend` in the directory `cwd`."""
        from bootstrap.home.writable import fall_back_to_home
        from chaos.live.local import problems_of, wait_for_pool
        from frontends.cli.asking import home_of
        from frontends.cli.lending.lend_change import change_pool

        fall_back_to_home(Path(home))
        os.chdir(cwd)
        given |= {name: _absolute(given[name]) for name in _PATHS if isinstance(given.get(name), str)}
        if "readable" in given:
            given["readable"] = list(map(_absolute, given["readable"]))
        is_local = self._cluster is not None
        problems = set() if self._cluster is None else problems_of(self._cluster, Path(home).name, type_)
        pool, lent = change_pool(
            home_of(home), type_, given, python=(sys.executable, search), trusted=is_local, force=force
        )
        if self._cluster is not None:
            wait_for_pool(self._cluster, Path(home).name, pool, problems)
        return lent

    def stop_lending(self, home: str, type_: str) -> Lent:
        """Remove a pool, as `zenmesh lend --stop` does."""
        from frontends.cli.asking import home_of
        from frontends.cli.lending.lend_change import remove_pool

        return remove_pool(home_of(home), type_)

    def trust(self, home: str, swarms: list[str], remove: bool) -> Trusted:
        """Change the trusted lenders, as `zenmesh trust` does."""
        from frontends.cli.asking import home_of
        from frontends.cli.work.trust import change_trust

        return change_trust(home_of(home), swarms, remove=remove)


def _absolute(path: str) -> str:
    return path and os.path.abspath(os.path.expanduser(path))
