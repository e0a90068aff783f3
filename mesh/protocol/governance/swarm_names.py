"""Replaces swarm names with IDs in the details of a built-in action."""

from __future__ import annotations

from collections.abc import Mapping

from consensus.chain import Chain
from mesh.protocol.core.names import NOBODY, no_member, swarm_named
from wire.errors import UsageError

_FIELDS = ("swarm", "lender", "borrower", "inviter")


def swarm_fields(details: Mapping[str, object]) -> tuple[str, ...]:
    """Return the names of the fields in `details` that may specify a swarm."""
    return (*_FIELDS, "target") if details.get("kind") == "swarm" else _FIELDS


def with_swarm_ids(chain: Chain, details: Mapping[str, object]) -> dict[str, object]:
    """Return `details` with an ID wherever they name a swarm. Raises UsageError for an unknown or ambiguous name."""

    def resolve(value: object) -> object:
        if not isinstance(value, str):
            return value
        swarm = swarm_named(chain, value)
        if swarm == NOBODY and value != NOBODY.hex() and (failure := no_member(chain, value)):
            raise UsageError(failure.message)
        return swarm.hex()

    fields = swarm_fields(details)
    resolved = {name: resolve(value) if name in fields else value for name, value in details.items()}
    if isinstance(positions := details.get("positions"), list):
        resolved["positions"] = [
            [resolve(row[0]), *row[1:]] if row and isinstance(row, list) else row for row in positions
        ]
    return resolved
