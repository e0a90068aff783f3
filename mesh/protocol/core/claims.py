"""Decides when to believe members' unproven claims about their chain height and log lengths.

The protocol assumes that Byzantine members hold less than a third of the voting weight, so a claim is true if members
with at least a third of the weight make it. A claim with less support is believed only for `claim_patience`, which
gives the claimant time to prove it.
"""

from __future__ import annotations

from collections.abc import Collection

from consensus.membership import MemberState
from mesh.protocol.core.context import Context
from mesh.protocol.peers.links import Link
from wire.ids import SwarmId
from wire.time import Instant


def includes_honest_member(context: Context, swarms: Collection[SwarmId]) -> bool:
    """Whether `swarms` are certain to include an honest swarm.

    This node's own swarm counts as honest unless it is quarantined for equivocation.
    """
    voters = context.chain.state.membership.validators(context.chain.epoch)
    return (context.me.swarm in swarms and not _quarantined(context)) or voters.is_weak(swarms)


def _quarantined(context: Context) -> bool:
    own = context.chain.member(context.me.swarm)
    return own is not None and own.state is MemberState.QUARANTINED


def height_of_many(context: Context) -> int:
    """Return the greatest chain height that at least one honest member is known to have reached."""
    said: list[SwarmId] = []
    for link in sorted(context.links.members(), key=lambda link: -link.height):
        if link.height <= context.chain.height:
            break
        said += [] if link.swarm is None else [link.swarm]
        if includes_honest_member(context, said):
            return link.height
    return context.chain.height


def ahead(context: Context, now: Instant) -> list[Link]:
    """Return the links to members that credibly claim that their chain is longer than this node's chain.

    A claim is credible if enough members make it that at least one of them must be honest. Any other claim is
    believed only for `claim_patience`, which gives the member time to send the blocks.
    """
    certain, patience = height_of_many(context), context.config.claim_patience
    longer = [link for link in context.links.members() if link.height > context.chain.height]
    return [link for link in longer if link.height <= certain or now < link.ahead_since + patience]
