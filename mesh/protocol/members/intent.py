"""Parses and checks the arguments of `join`, before anything is sent or stored."""

from __future__ import annotations

import re
from dataclasses import dataclass

from consensus.tickets import Ticket, parse_ticket
from mesh.protocol.commands import Join
from wire.errors import UsageError
from wire.ids import FederationId, read_peer_id

EXPIRED = (
    "this ticket has expired, by the clock of this machine: ask for a new one (`zenmesh invite` on any member), or"
    " set the clock"
)
P2P = "/p2p/"
_ADDRESS = re.compile(r"[!-~]+")  # one line of visible characters


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinIntent:
    """The user's request to join. The home keeps it until the join succeeds."""

    ticket: Ticket | None = None
    federation: FederationId | None = None
    peer: str | None = None  # a member's multiaddr with its /p2p/ part
    lan: bool = False


def parse_intent(operation: Join) -> JoinIntent:
    """Parse a `Join` command. Raises UsageError if it names nothing to join, or an invalid ticket or address."""
    if not (operation.ticket or operation.peer or operation.lan):
        raise UsageError("give a ticket, --peer MULTIADDR, or --lan")
    if operation.peer and not (all(operation.peer.rpartition(P2P)) and _ADDRESS.fullmatch(operation.peer)):
        rule = "an address ends with /p2p/PEER_ID: take one from `zenmesh status`"
        raise UsageError(f"{operation.peer!r}: {rule}")
    host, _, peer = (operation.peer or "").rpartition(P2P)
    return JoinIntent(
        ticket=parse_ticket(operation.ticket) if operation.ticket else None,
        federation=FederationId(bytes.fromhex(operation.federation)) if operation.federation else None,
        peer=f"{host}{P2P}{read_peer_id(peer)}" if operation.peer else None,
        lan=operation.lan,
    )
