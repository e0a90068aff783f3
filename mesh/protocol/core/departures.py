"""Derives from the chain which swarms have left the federation."""

from __future__ import annotations

from collections.abc import Iterator

from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import Departed


def departures(context: Context) -> Iterator[Departed]:
    """Yield a notice for each swarm that no longer shares a federation with this one."""
    membership, is_out = context.chain.state.membership, context.is_out()
    for swarm, member in sorted(membership.everyone.items()):
        if swarm != context.me.swarm and (is_out or membership.member(swarm) is None):
            yield Departed(swarm, member.name, context.nodes_of(member), membership.has_expired(swarm) and not is_out)
