"""Converts between swarm names and IDs in the details of a built-in action."""

from __future__ import annotations

from collections.abc import Mapping

from consensus.chain import Chain
from consensus.governance.actions import plain_details
from consensus.governance.proposals import ProposalBody, Subject
from mesh.protocol.core.names import NOBODY, no_member, swarm_named
from mesh.protocol.governance.proofs import name_of
from wire.errors import DecodeError, UsageError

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


def swarms_in(chain: Chain, body: ProposalBody) -> dict[str, str]:
    """Return the names of the swarms that a proposal is about, by field. Lists are joined with commas."""
    try:
        details = {} if body.subject is Subject.CUSTOM else plain_details(body.subject, body.details)
    except DecodeError:  # a proposal that is not on the chain yet may be malformed
        return {}
    names = {}
    for field in (*swarm_fields(details), "old", "new", "swarms"):
        if value := details.get(field):
            ids = value if isinstance(value, list) else [value]
            names[field] = ",".join(_name(chain, str(one)) for one in ids)
    return names


def _name(chain: Chain, text: str) -> str:
    swarm = swarm_named(chain, text)
    return text if swarm == NOBODY else name_of(chain, swarm)
