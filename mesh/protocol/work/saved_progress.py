"""A `lines` agent's checkpoint is its saved progress, which is valid only for attempts at the same task."""

from __future__ import annotations

from mesh.protocol.work.messages import Checkpoint
from wire.ids import sha256

LINES_AGENT = "lines:"  # the prefix of `Checkpoint.coding_agent`


def lines_agent(version: str) -> str:
    """Return an agent's name for its checkpoints. As in a move, only the same version can resume from them."""
    return LINES_AGENT + sha256(version.encode()).hex()[:32]


def is_progress(checkpoint: Checkpoint) -> bool:
    return checkpoint.coding_agent.startswith(LINES_AGENT)
