"""Chooses the links on which an accusation is sent in a large full mesh.

If every voter sent its accusation to all others, one failure would cost each node a message from each voter. So
accusations go to one *collector*: the next responsive voter after the accused. As soon as the accusations confirm the
failure, the collector forwards them to all members in one frame. Accusations are signed, so a faulty collector can
withhold them but not forge them. An accuser that sees no confirmation in time sends its accusation on all links
itself.
"""

from __future__ import annotations

from consensus.validators import ValidatorSet
from mesh.protocol.core.context import Context
from mesh.protocol.peers.links import Link
from wire.ids import SwarmId


def collector_of(context: Context, accused: SwarmId, voters: ValidatorSet) -> SwarmId | None:
    """Return the voter that collects the accusations against `accused`. It may be this node's swarm."""
    position, swarms = voters.position(accused) or 0, [voter.swarm for voter in voters.validators]
    for swarm in swarms[position + 1 :] + swarms[:position]:
        link = context.links.of_swarm(swarm)
        if swarm == context.me.swarm or (link is not None and not link.missed):
            return swarm
    return None


def first_recipients(context: Context, accused: SwarmId, voters: ValidatorSet) -> list[Link]:
    """Return the links that receive an accusation immediately: to the collector, and to the accused swarm's nodes."""
    named = accused, collector_of(context, accused, voters)
    return [link for link in context.links.members() if link.swarm in named]
