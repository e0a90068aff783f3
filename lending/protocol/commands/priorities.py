"""Determines the priority of a lease."""

from __future__ import annotations

from consensus.chain import Chain
from consensus.governance.actions import Priority
from lending.protocol.commands.task_commands import PRIORITIES

SHOWN = 8  # the characters of a lease ID that `zenmesh leases` shows


def lease_priority(chain: Chain, lease: bytes, requested: int = 1) -> Priority | None:
    """Return the priority that the queens decided for a lease, falling back to the `requested` priority.

    `requested` is an index into `PRIORITIES`. The result is None if there is no decision and the requested priority
    is normal. A decision may specify either the full lease ID or the prefix that `zenmesh leases` shows.
    """
    decided = chain.standing.priorities
    keys = (("lease", target) for target in (lease.hex(), lease.hex()[:SHOWN]))
    fallback = None if PRIORITIES[requested] is Priority.NORMAL else PRIORITIES[requested]
    return next((Priority(decided[key]) for key in keys if key in decided), fallback)
