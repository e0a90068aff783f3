"""Distinguishes the two kinds of checkpoint that programs and workers send, as opposed to coding agents.

*Saved progress* is taken while an agent in `lines` mode is running, and is valid only for further attempts at the
same task. *Saved state* is the agent's `state` directory at the end of a task, from which the next turn starts.
"""

from __future__ import annotations

from lending.protocol.messages.task_messages import Checkpoint
from wire.ids import sha256

LINES_AGENT = "lines:"  # the prefix of `Checkpoint.coding_agent`
PROGRAM = "program"  # the `Checkpoint.coding_agent` of saved state


def lines_agent(version: str) -> str:
    """Return the agent name to store in the checkpoints of a `lines` agent with this version.

    The name includes a hash of `version`, because a checkpoint can be resumed only by the agent version that saved
    it. The same rule applies when an agent moves to another node.
    """
    return LINES_AGENT + sha256(version.encode()).hex()[:32]


def is_progress(checkpoint: Checkpoint) -> bool:
    return checkpoint.coding_agent.startswith(LINES_AGENT)


def is_saved_state(checkpoint: Checkpoint | None) -> bool:
    return checkpoint is not None and checkpoint.coding_agent == PROGRAM
