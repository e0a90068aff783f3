"""Point out the fleet's shared tasks when a command without --shared has found none of the node's own."""

from __future__ import annotations

from contextlib import suppress

from frontends.cli.asking import warn
from zenmesh import Client, ZenmeshError


def has_shared_tasks(node: Client) -> bool:
    """Return True if the fleet has ever had a shared task."""
    return bool(node.call("status").get("shared_tasks", {}).get("leader"))


def suggest_shared(node: Client, action: str) -> None:
    """Tell the user to add --shared in order to do `action`, if the fleet has ever had a shared task."""
    with suppress(ZenmeshError):  # the command has succeeded, even if the status cannot be read
        if has_shared_tasks(node):
            warn(f"to {action} the fleet's shared tasks, add --shared")
