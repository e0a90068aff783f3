"""What a joiner and the worker that pairs for it tell each other.

The joiner does not pair on its own link. A pairing needs a new peer id, because a member keeps one request for each.
"""

from __future__ import annotations

from msgspec import Struct

from wire.ids import PeerId, SwarmId


class Pair(Struct, frozen=True, kw_only=True):
    """Get a ticket from the member `peer` for this swarm, and join with it."""

    swarm: SwarmId
    name: str
    peer: PeerId
    addresses: tuple[str, ...]


class CodeKnown(Struct, frozen=True, kw_only=True):
    """The member lists the request with this code."""

    member: str
    code: str


class PairingFailed(Struct, frozen=True, kw_only=True):
    """The pairing has ended without a ticket."""

    reason: str
