"""Adds log positions to a proposal that revokes `write`, so that all nodes accept the same set of earlier writes."""

from __future__ import annotations

from dataclasses import replace

from consensus.governance.actions import MAX_POSITIONS, Details, SetPolicy
from consensus.governance.state import WRITE_POLICY
from mesh.protocol.core.context import Context
from wire.errors import UsageError


def with_positions(context: Context, details: Details) -> Details:
    """For a policy that revokes `write`, record the log position after which each swarm's writes are ignored.

    The positions go into `details.positions`, unless that is already set. If a swarm's writes are already cut off at
    some position, that position is kept. For any other swarm, the position is the end of this node's copy of that
    swarm's log.

    Raises:
        UsageError: the policy applies to all swarms, and there are too many to list.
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
