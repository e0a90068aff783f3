"""Reads the priorities that the queens have decided for leases."""

from __future__ import annotations

from consensus.chain import Chain
from consensus.governance.actions import Priority

SHOWN = 8  # the characters of a lease ID that `zenmesh leases` shows


def lease_priority(chain: Chain, lease: bytes) -> Priority | None:
    """Return a lease's decided priority. The decision may specify the full ID or the displayed prefix."""
    decided = chain.standing.priorities
    keys = (("lease", target) for target in (lease.hex(), lease.hex()[:SHOWN]))
    return next((Priority(decided[key]) for key in keys if key in decided), None)
