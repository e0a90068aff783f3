"""Derives from the chain which swarms have left the federation."""

from __future__ import annotations

from collections.abc import Iterator

from consensus.chain import Chain
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import Departed
from wire.ids import SwarmId


def departures(context: Context) -> Iterator[Departed]:
    """Yield a notice for each swarm that no longer shares a federation with this one."""
    membership, is_out = context.chain.state.membership, context.is_out()
    for swarm, member in sorted(membership.everyone.items()):
        if swarm != context.me.swarm and (is_out or membership.member(swarm) is None):
            yield Departed(swarm, member.name, context.nodes_of(member), membership.has_expired(swarm) and not is_out)


def count_until_departure(chain: Chain, swarm: SwarmId, start: int, count: int) -> int:
    """Return how many of the `count` blocks from the height `start` on a former member may read.

    The last one is the block that removed it, which ends an epoch.
    """
    last = start - 1
    for end in chain.checkpoints.turns.between(last, chain.height):
        state = chain.checkpoints.during(end.height, chain.genesis) if last - start < count else None
        if state is None or (swarm in state.membership.everyone and state.membership.member(swarm) is None):
            break
        last = end.height
    return min(count, last - start + 1)
