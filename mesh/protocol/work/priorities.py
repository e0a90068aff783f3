"""Determines the priority of a lease."""

from __future__ import annotations

from consensus.chain import Chain
from consensus.governance.actions import Priority
from mesh.protocol.work.commands import PRIORITIES

SHOWN = 8  # the characters of a lease ID that `zenmesh leases` shows


def lease_priority(chain: Chain, lease: bytes, requested: int = 1) -> Priority | None:
    """Return a lease's decided priority, or else its `requested` one, an index into `PRIORITIES`, unless normal.

    The decision may specify the full ID or the displayed prefix.
    """
    decided = chain.standing.priorities
    keys = (("lease", target) for target in (lease.hex(), lease.hex()[:SHOWN]))
    fallback = None if PRIORITIES[requested] is Priority.NORMAL else PRIORITIES[requested]
    return next((Priority(decided[key]) for key in keys if key in decided), fallback)
