"""Adds log positions to a proposal that revokes `write`, so that all nodes count the same writes."""

from __future__ import annotations

from dataclasses import replace

from consensus.governance.actions import MAX_POSITIONS, Details, SetPolicy
from consensus.governance.state import WRITE_POLICY
from mesh.protocol.core.context import Context
from wire.errors import UsageError


def with_positions(context: Context, details: Details) -> Details:
    """Fill in missing positions in `details`: each swarm's current write limit, or else the end of its log here.

    Raises:
        UsageError: a policy for all would name too many swarms.
    """
    standing = context.chain.standing
    if not isinstance(details, SetPolicy) or details.write or details.positions:
        return details
    if standing.protocol_version < WRITE_POLICY:
        return details
    ends = {row.swarm: (row.term, row.seq) for row in context.replica.rows()}  # the newest term comes last
    swarms = [
        swarm for swarm in sorted(context.chain.state.membership.everyone) if details.swarm in (None, swarm.hex())
    ]
    if len(swarms) > MAX_POSITIONS:
        raise UsageError(f"a policy can revoke `write` from at most {MAX_POSITIONS} swarms: specify a swarm")
    positions = [(swarm.hex(), *(standing.write_limit(swarm) or ends.get(swarm, (0, 0)))) for swarm in swarms]
    return replace(details, positions=tuple(positions))
