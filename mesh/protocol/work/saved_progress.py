"""The checkpoint of a `lines` agent is its saved progress. It is only for attempts at the same task."""

from __future__ import annotations

from mesh.protocol.work.messages import Checkpoint
from wire.ids import sha256

LINES_AGENT = "lines:"  # begins `Checkpoint.coding_agent`


def lines_agent(version: str) -> str:
    """Name an agent in its checkpoints. Only one of the same version goes on from them, as in a move."""
    return LINES_AGENT + sha256(version.encode()).hex()[:32]


def is_progress(checkpoint: Checkpoint) -> bool:
    return checkpoint.coding_agent.startswith(LINES_AGENT)
