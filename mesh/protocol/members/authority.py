"""The interface through which a swarm gets its transactions ordered.

Normally the queens order them (`mesh.protocol.members.queens_rule`). In an old federation the creator orders them
until it transfers governance (`mesh.protocol.founding.creator_rule`). The code for joins and terms uses only this
interface.
"""

from __future__ import annotations

from typing import Protocol

from consensus.admission import JoinRequest
from mesh.protocol.commands import Failure, Outcome
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.ids import PeerId
from wire.time import Instant


class Authority(Protocol):
    """The interface for ordering transactions and deciding join requests."""

    def refusal(self, what: str, transaction: bytes, now: Instant) -> Failure | None:
        """Return why this swarm's transaction cannot be ordered now, or None. `what` prefixes the message."""

    def allows_new_term(self, now: Instant) -> bool:
        """Return True if this swarm may submit its new term now."""

    def submit(self, transaction: bytes, now: Instant, out: Outbox) -> None:
        """Submit one of this swarm's transactions for ordering. The transaction is not retried."""

    def on_transaction(self, link: Link, transaction: bytes, now: Instant, out: Outbox) -> None:
        """Handle a transaction that another node submits for ordering. Raises RemoteError."""

    def bounds_tickets(self) -> bool:
        """Return True if the number of members that this swarm may invite is limited."""

    def apply(self, peer: PeerId, request: JoinRequest, now: Instant, out: Outbox) -> None:
        """Start deciding a join request, and respond to the requester. Raises RemoteError."""

    def waiting(self) -> list[str]:
        """Return the swarms whose join requests are waiting for this node's operator."""

    def allow_non_voters(self, what: str, now: Instant, out: Outbox) -> Failure | None:
        """Ensure that the rules allow non-voting members, or return a failure. `what` prefixes the message."""

    def admit(self, swarm: str, now: Instant, out: Outbox, no_vote: bool = False) -> Outcome:
        """Approve a swarm on behalf of the operator."""
