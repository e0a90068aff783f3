"""Refuses to lend a `lines` agent outside its swarm and fleet until it says whether it is hosted.

The node enforces the same rule for each request (`lending.protocol.lender.entitlement`). This check reports it when
the pool changes.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from bootstrap.daemon.releases.release_check import refusal_of
from bootstrap.home.config import ANY_SWARM, Config
from lending.protocol.effects.agent_io import Pool
from lending.protocol.lender.entitlement import hosting_advice
from mesh.protocol.core.fleet_borrower import FLEET_NAME
from wire.errors import UsageError
from zenmesh.codes import Code, Coded


def fleet_names(config: Config, status: Mapping[str, Any]) -> set[str]:
    """Return the names and IDs that mean this swarm or its fleet. `status` is empty if the node is not running."""
    rows = [row for row in status.get("members", ()) if row["swarm_id"] in status.get("fleet_machines", ())]
    names = {config.swarm, *(row[field] for row in rows for field in ("swarm", "swarm_id"))}
    if rows and rows == status["members"]:  # the node still refuses any other swarm that joins later
        names.add(ANY_SWARM)
    return names | {FLEET_NAME} if config.secret_file else names


def new_outsiders(before: Pool | None, pool: Pool, fleet: Collection[str]) -> list[str]:
    """Return the borrowers for which `pool` must now say whether it is hosted.

    An unchanged borrower is omitted, unless the pool has just lost its declaration, so that removing a borrower or
    deploying a fix is never refused.
    """
    if not pool.lacks_hosting:
        return []
    known = pool.exempt if before is None else (*before.lend_to, *pool.exempt) if before.lacks_hosting else ()
    return [name for name in pool.lend_to if name not in fleet and not {name, ANY_SWARM} & {*known}]


def check_hosting(before: Pool | None, pool: Pool, fleet: Collection[str]) -> None:
    """Raise UsageError if a change lends `pool` to a new outsider without saying whether it is hosted."""
    if outsiders := new_outsiders(before, pool, fleet):
        raise UsageError(Coded(Code.HOSTING_UNDECLARED, refusal_of(pool, hosting_advice(pool, outsiders))))
