"""Ask a running node to apply its config.toml."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from frontends.cli.asking import Result, client_to, warn
from mesh.protocol.commands import RELOAD_S
from wire.errors import ZenmeshError
from zenmesh.client.session import without_none
from zenmesh.client.transport import TIMEOUT_S
from zenmesh.common.own_files import RESTART

PROGRESS_S = 2.0


def reload_pools(home: str | None, deploy: Sequence[str] | None = None, *, force: bool = False) -> Result:
    """Make the node reload its pools, and deploy the edited code of the types in `deploy`, or else of all types."""
    client = client_to(home, TIMEOUT_S + RELOAD_S)
    reloaded = client.call("agents/reload", without_none(deploy=deploy, force=force))
    if reloaded.get("needs_restart"):
        warn(RESTART)
    return reloaded


@contextmanager
def showing_progress(home: str | None) -> Iterator[None]:
    """Print the progress of the node's check of the unfinished tasks, until the block ends."""
    ended = threading.Event()

    def show() -> None:
        last = None
        while not ended.wait(PROGRESS_S):
            with suppress(ZenmeshError):  # the node may be stopped
                progress = client_to(home).call("status").get("deployment")
                if progress not in (None, last) and not ended.is_set():
                    warn(last := progress)

    threading.Thread(target=show, daemon=True).start()
    try:
        yield
    finally:
        ended.set()
