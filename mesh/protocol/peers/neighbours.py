"""Chooses a node's neighbours: all members up to `full_mesh`, and a random subset in a larger federation.

Two members are neighbours if the hash of their IDs, scaled to the range 0 to 1, is below `neighbours` divided by the
number of other members. So both ends agree without exchanging messages, no dial is rejected, and a join or leave
changes few links. The graph is random: with 64 expected neighbours it is disconnected with a probability below 2⁻⁸⁰.
An attacker that brute-forces its swarm ID can become a victim's neighbour, but cannot displace existing neighbours.

The estimated number of offline members is subtracted from the number of other members
(`mesh.protocol.discovery.census`). This adjustment can add neighbours, but never removes any. If the estimates of two
members differ, only one of them may dial, and the other accepts the link.
"""

from __future__ import annotations

import hashlib
from collections.abc import Container, Sequence

from mesh.protocol.config import MeshConfig
from wire.ids import SwarmId

_BITS = 64


def neighbours(me: SwarmId, others: Sequence[SwarmId], config: MeshConfig, offline: int = 0) -> list[SwarmId]:
    """Return the members of `others` that are neighbours of `me`, preserving their order.

    `offline` is the estimated number of members in `others` that are offline.
    """
    live = len(others) - offline
    if live <= config.full_mesh:
        return list(others)
    limit = (config.neighbours << _BITS) // live
    return [other for other in others if _fraction(me, other) < limit]


def estimate_offline(me: SwarmId, others: Sequence[SwarmId], linked: Container[object], config: MeshConfig) -> int:
    """Estimate how many of `others` are offline.

    The sample is the set of neighbours that `me` would have if all members were online. Neighbours that are not in
    `linked` count as offline, and their share of the sample is extrapolated to all of `others`.
    """
    sample = neighbours(me, others, config)
    return len(others) * sum(swarm not in linked for swarm in sample) // max(1, len(sample))


def _fraction(one: SwarmId, other: SwarmId) -> int:
    """Hash a pair of IDs symmetrically to 64 bits."""
    digest = hashlib.sha256(min(one, other) + max(one, other)).digest()
    return int.from_bytes(digest[: _BITS // 8])
