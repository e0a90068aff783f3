"""The limit on how many agents a swarm may borrow concurrently from one lender."""

from __future__ import annotations

from consensus.chain import Chain
from mesh.protocol.config import DEFAULT_AGENTS
from wire.ids import SwarmId

UNLIMITED_AGENTS = 100_000  # the highest `max_agents` that a policy can set


def max_agents_of(chain: Chain, swarm: SwarmId) -> int:
    """Return the limit that a policy sets for `swarm`, or else the federation's default."""
    if (most := chain.standing.policy_of(swarm).max_agents) is not None:
        return most
    return UNLIMITED_AGENTS if chain.genesis.has_one_operator else DEFAULT_AGENTS
