"""Messages between a joiner and the worker that performs its pairing.

The joiner cannot pair over its own connection. A member keeps one pairing request per peer ID, so each attempt needs
a new peer ID.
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
    """Reports that the member has registered the pairing request, and gives the code to compare."""

    member: str
    code: str


class PairingFailed(Struct, frozen=True, kw_only=True):
    """The pairing has ended without a ticket."""

    reason: str
