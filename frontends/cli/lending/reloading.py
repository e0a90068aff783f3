"""Ask a running node to apply its config.toml."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress

from bootstrap.daemon.releases.notices import waiting_notice
from frontends.cli.asking import Result, client_to, warn
from mesh.protocol.commands import RELOAD_S
from wire.errors import ZenmeshError
from zenmesh.client.finding import matching
from zenmesh.client.session import session_of, without_none
from zenmesh.client.transport import TIMEOUT_S
from zenmesh.common.own_files import RESTART


def reload_pools(home: str | None, deploy: Sequence[str] | None = None, *, force: bool = False) -> Result:
    """Make the node reload its pools, and deploy the edited code of the types in `deploy`, or else of all types."""
    client = client_to(home, TIMEOUT_S + RELOAD_S)
    reloaded = client.call("agents/reload", without_none(deploy=deploy, force=force))
    if reloaded.get("needs_restart"):
        warn(RESTART)
    return reloaded


def describe_waiting(home: str | None, reloaded: Result) -> Iterator[str]:
    """Yield a notice for each agent type whose code has changed while it has waiting tasks."""
    client = client_to(home)
    for type_ in reloaded.get("code_changed", ()):
        count = 0
        with suppress(ZenmeshError):  # the deployment has succeeded, even if the tasks cannot be listed
            for scope in session_of(client).scopes({"type": type_, "state": "QUEUED"}):
                count += sum(
                    bool(row["attempts"]) for row in matching(session_of(client), {"shared": False, **scope})
                )
        if count:
            yield waiting_notice(type_, count)
