"""Chooses a node's neighbours: all members up to `full_mesh`, and a random subset in a larger federation.

Two members are neighbours if the hash of their IDs, scaled to the range 0 to 1, is below `neighbours` divided by the
number of other members. So both ends agree without exchanging messages, no dial is rejected, and a join or leave
changes few links. The graph is random: with 64 expected neighbours it is disconnected with a probability below 2⁻⁸⁰.
An attacker that brute-forces its swarm ID can become a victim's neighbour, but cannot displace existing neighbours.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from mesh.protocol.config import NodeConfig
from wire.ids import SwarmId

_BITS = 64


def neighbours(me: SwarmId, others: Sequence[SwarmId], config: NodeConfig) -> list[SwarmId]:
    """Return the members of `others` that are neighbours of `me`, preserving their order."""
    if len(others) <= config.full_mesh:
        return list(others)
    limit = (config.neighbours << _BITS) // len(others)
    return [other for other in others if _fraction(me, other) < limit]


def _fraction(one: SwarmId, other: SwarmId) -> int:
    """Hash a pair of IDs symmetrically to 64 bits."""
    digest = hashlib.sha256(min(one, other) + max(one, other)).digest()
    return int.from_bytes(digest[: _BITS // 8])
