"""Helpers for the checkpoints of agents in `lines` mode.

Such a checkpoint is the agent's saved progress, and is valid only for further attempts at the same task.
"""

from __future__ import annotations

from mesh.protocol.work.messages import Checkpoint
from wire.ids import sha256

LINES_AGENT = "lines:"  # the prefix of `Checkpoint.coding_agent`


def lines_agent(version: str) -> str:
    """Return the agent name to store in the checkpoints of a `lines` agent with this version.

    The name includes a hash of `version`, because a checkpoint can be resumed only by the agent version that saved
    it. The same rule applies when an agent moves to another node.
    """
    return LINES_AGENT + sha256(version.encode()).hex()[:32]


def is_progress(checkpoint: Checkpoint) -> bool:
    return checkpoint.coding_agent.startswith(LINES_AGENT)
