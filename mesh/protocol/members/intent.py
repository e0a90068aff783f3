"""Parses and checks the arguments of `join`, before anything is sent or stored."""

from __future__ import annotations

import re
from dataclasses import dataclass

from consensus.tickets import Ticket, parse_ticket
from mesh.protocol.commands import Join
from wire.errors import UsageError
from wire.ids import FederationId, read_peer_id

EXPIRED = (
    "this ticket has expired according to this machine's clock: ask any member for a new one (`zenmesh invite`), or"
    " correct the clock"
)
P2P = "/p2p/"
_ADDRESS = re.compile(r"[!-~]+")  # one line of visible characters


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinIntent:
    """The user's request to join. It is stored in the home until the join succeeds."""

    ticket: Ticket | None = None
    federation: FederationId | None = None
    peer: str | None = None  # a member's multiaddr with its /p2p/ part
    lan: bool = False
    ask: tuple[str, ...] = ()  # addresses like `peer`; the node pairs with one of them if it needs a ticket

    @property
    def addresses(self) -> list[str]:
        """The member addresses specified by the ticket or the user."""
        return [*(self.ticket.addresses if self.ticket else ()), *([self.peer] if self.peer else ()), *self.ask]


def parse_intent(operation: Join) -> JoinIntent:
    """Parse a `Join` command.

    Raises UsageError if the command specifies nothing to join, or if a ticket or address is invalid.
    """
    if not (operation.ticket or operation.peer or operation.lan or operation.ask):
        raise UsageError("specify a ticket, --peer MULTIADDR, or --lan")
    if operation.ask and (operation.ticket or operation.peer or operation.lan or operation.federation):
        raise UsageError(
            "`ask` cannot be used with `ticket`, `peer`, `lan` or `federation`, because `ask` requests a"
            " ticket from a member"
        )
    return JoinIntent(
        ticket=parse_ticket(operation.ticket) if operation.ticket else None,
        federation=FederationId(bytes.fromhex(operation.federation)) if operation.federation else None,
        peer=_address(operation.peer) if operation.peer else None,
        lan=operation.lan,
        ask=tuple(map(_address, operation.ask)),
    )


def _address(text: str) -> str:
    host, _, peer = text.rpartition(P2P)
    if not (host and peer and _ADDRESS.fullmatch(text)):
        raise UsageError(f"invalid address {text!r}: it must end with /p2p/PEER_ID; copy one from `zenmesh status`")
    return f"{host}{P2P}{read_peer_id(peer)}"
