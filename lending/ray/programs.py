"""Packs an agent's program files so that they can be sent to a Ray worker.

These are the files that the agent's command uses from the `agents/` directory in the node's home.
"""

from __future__ import annotations

import os
from pathlib import Path

from lending.agents.context import LOGGER, AgentContext
from lending.ray.messages import RemoteError
from lending.sandbox.sandbox import is_below
from zenmesh import files


def programs_of(place: AgentContext) -> dict[str, Path]:
    """Return the files under the home's `agents/` directory that the agent's command uses, by name.

    Raises RemoteError if any of them contains one of the node's secrets, which must not be sent to a Ray worker.
    """
    paths = [path for path in map(Path, place.pool.readable) if path.parent == place.host.directory]
    found = {path.name: path.resolve() for path in paths if path.exists()}
    for name, path in found.items():
        for secret in place.setup.sandbox.hidden:
            if is_below(Path(os.path.realpath(secret)), [path]):
                raise RemoteError(
                    f"agents/{name} contains {secret}, which would be sent to the Ray workers: move it out of that"
                    " directory"
                )
    return found


def pack_programs(place: AgentContext) -> bytes:
    """Store the agent's program files as chunks, and return the root chunk ID.

    This blocks, and raises OSError and ZenmeshError.
    """
    return files.snapshot(programs_of(place), place.host.chunks, LOGGER.warning)
