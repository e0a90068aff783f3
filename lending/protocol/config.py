"""The settings that lending adds to those of the core."""

from __future__ import annotations

from dataclasses import dataclass

from lending.protocol.effects.agent_io import Pool
from mesh.protocol.config import MeshConfig
from mesh.protocol.core.context import Context
from mesh.protocol.messages import Capabilities


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig(MeshConfig):
    """All tunable settings of a node that lends and borrows."""

    agents: tuple[Pool, ...] = ()  # the pools on this machine
    blocked: tuple[str, ...] = ()  # swarm names and IDs; applies even if the node has no pools
    trusted: tuple[str, ...] = ()  # the names and IDs of lenders, or "*"
    notifies: bool = False  # the owner has a notify command
    archive_bytes: int = 4096 * 1024 * 1024  # size limit of the task archive
    archive_days: int = 90
    shared: bool | None = False  # for tasks with a user's key or a session; None if each must choose

    @property
    def fixed_capabilities(self) -> Capabilities:
        """No capabilities if the node has pools, because the configured values are then stale."""
        return Capabilities() if self.agents else self.capabilities


def config_of(context: Context) -> NodeConfig:
    """Return the settings of the node that a lending service belongs to."""
    assert isinstance(context.config, NodeConfig), "lending requires a NodeConfig"
    return context.config
