"""Point out the fleet's shared tasks when a command without --shared has found none of the node's own."""

from __future__ import annotations

from contextlib import suppress

from frontends.cli.asking import warn
from zenmesh import Client, ZenmeshError


def suggest_shared(node: Client, action: str) -> None:
    """Tell the user to add --shared in order to do `action`, if the fleet has ever had a shared task."""
    with suppress(ZenmeshError):  # the command has succeeded, even if the status cannot be read
        if node.call("status").get("shared_tasks", {}).get("leader"):
            warn(f"to {action} the fleet's shared tasks, add --shared")
