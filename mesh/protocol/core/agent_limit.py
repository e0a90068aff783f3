"""The limit on how many agents a swarm may borrow concurrently from one lender."""

from __future__ import annotations

from mesh.protocol.core.context import Context
from wire.ids import SwarmId

UNLIMITED_AGENTS = 100_000  # the highest `max_agents` that a policy can set


def max_agents_of(context: Context, swarm: SwarmId) -> int:
    """Return the limit that a policy sets for `swarm`, or else the one in this node's configuration."""
    if (most := context.chain.standing.policy_of(swarm).max_agents) is not None:
        return most
    return context.config.agents_per_borrower or UNLIMITED_AGENTS
