"""Messages between a joiner and the worker that performs its pairing.

The joiner does not pair on its own link. Each pairing needs a new peer ID, because a member keeps one request per ID.
"""

from __future__ import annotations

from msgspec import Struct

from wire.ids import PeerId, SwarmId


class Pair(Struct, frozen=True, kw_only=True):
    """Get a ticket for this swarm from the member `peer`, and join with it."""

    swarm: SwarmId
    name: str
    peer: PeerId
    addresses: tuple[str, ...]


class CodeKnown(Struct, frozen=True, kw_only=True):
    """Reports that the member has listed the pairing request under this code."""

    member: str
    code: str


class PairingFailed(Struct, frozen=True, kw_only=True):
    """The pairing has ended without a ticket."""

    reason: str
