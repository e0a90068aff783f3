"""Derives from the chain which swarms have left the federation."""

from __future__ import annotations

from collections.abc import Iterator

from consensus.chain import Chain
from consensus.membership import Membership
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import Departed
from wire.ids import PeerId, SwarmId


def departures(context: Context) -> Iterator[Departed]:
    """Yield a notice for each swarm that no longer shares a federation with this one."""
    membership, is_out = context.chain.state.membership, context.is_out()
    for swarm, member in sorted(membership.everyone.items()):
        if swarm != context.me.swarm and (is_out or membership.member(swarm) is None):
            yield Departed(swarm, member.name, context.nodes_of(member), membership.has_expired(swarm) and not is_out)


def count_until_departure(chain: Chain, swarm: SwarmId, peer: PeerId, start: int, count: int) -> int:
    """Return how many of the `count` blocks from the height `start` on a former queen of `swarm` may read.

    The last one is the block that removed it or its swarm, which ends an epoch.
    """
    last = start - 1
    for end in chain.checkpoints.turns.between(last, chain.height):
        state = chain.checkpoints.during(end.height, chain.genesis) if last - start < count else None
        if state is None or _is_removed(state.membership, swarm, peer):
            break
        last = end.height
    return min(count, last - start + 1)


def _is_removed(membership: Membership, swarm: SwarmId, peer: PeerId) -> bool:
    if (member := membership.member(swarm)) is None:
        return swarm in membership.everyone
    is_listed = peer == member.peer or any(backup.peer == peer for backup in member.backups)
    return not is_listed and any(term.peer == peer for term in member.terms.values())
