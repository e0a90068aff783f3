"""What members say and cannot prove at once: how long their chain is, how much of a log they hold.

Less than a third of the weight may lie. So what a third of it says is true, and what fewer say counts for as long as
it takes to show it: `claim_patience`. Then it binds nobody.
"""

from __future__ import annotations

from collections.abc import Collection

from consensus.membership import MemberState
from mesh.protocol.core.context import Context
from mesh.protocol.peers.links import Link
from wire.ids import SwarmId
from wire.time import Instant


def are_many(context: Context, swarms: Collection[SwarmId]) -> bool:
    """One of them is honest. Nodes of our own swarm are, unless its queen was seen to contradict herself."""
    voters = context.chain.state.membership.validators(context.chain.epoch)
    return (context.me.swarm in swarms and not _quarantined(context)) or voters.is_weak(swarms)


def _quarantined(context: Context) -> bool:
    own = context.chain.member(context.me.swarm)
    return own is not None and own.state is MemberState.QUARANTINED


def height_of_many(context: Context) -> int:
    """The length of a chain that there is: so many members show it, or a longer one."""
    said: list[SwarmId] = []
    for link in sorted(context.links.members(), key=lambda link: -link.height):
        if link.height <= context.chain.height:
            break
        said += [] if link.swarm is None else [link.swarm]
        if are_many(context, said):
            return link.height
    return context.chain.height


def ahead(context: Context, now: Instant) -> list[Link]:
    """Links to members that hold blocks which we lack, or may still show that they do."""
    certain, patience = height_of_many(context), context.config.claim_patience
    longer = [link for link in context.links.members() if link.height > context.chain.height]
    return [link for link in longer if link.height <= certain or now < link.ahead_since + patience]
