"""Fleet state shared by a member's services: the secret, and the tickets issued to machines that know it."""

from __future__ import annotations

from typing import NamedTuple

from consensus.governance.state import AUTOPILOT
from mesh.protocol.core.context import Context
from mesh.protocol.governance.voting import Mark
from mesh.protocol.members.fleet.messages import ADDRESSES_OF_ONE, MAX_CONTACTS, Contact, FleetAnswer, ImportedLog
from mesh.protocol.peers.links import Link
from wire.ids import PeerId
from wire.time import Instant


class Given(NamedTuple):
    """A ticket that was issued to a machine that knows the fleet secret.

    If the machine asks again before the time `until`, it receives the same ticket.
    """

    text: str
    id: bytes
    until: Instant


class Holder:
    """Holds a member's fleet secret, if any, and the tickets issued for it."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.secret = context.config.secret
        self.given: dict[PeerId, Given] = {}
        self.imported: ImportedLog | None = None  # by this federation
        self.imported_by_successor: ImportedLog | None = None  # by the federation of the last `SuccessorMet`

    @property
    def votes(self) -> bool:
        context = self._context
        return context.queen and context.chain.validators().validator(context.me.swarm) is not None

    @property
    def has_autopilot(self) -> bool:
        """Whether autopilot is active: it needs `--autopilot`, a fleet secret, and a recent enough rules version."""
        is_possible = self.secret is not None and self._context.chain.standing.protocol_version >= AUTOPILOT
        return is_possible and self._context.config.autopilot

    def is_proven(self, link: Link, proof: bytes) -> bool:
        return self.secret is not None and self.secret.proves(proof, link.peer, self._context.me.peer)

    def answer_to(self, peer: PeerId) -> FleetAnswer:
        """Build a FLEET_ANSWER with this member's state and its proof of the secret.

        The answer is safe to send to an unverified peer. Apart from the proof, the peer could get the same data by
        sending a join request.
        """
        assert self.secret is not None, "this requires a fleet secret"
        context = self._context
        return FleetAnswer(
            proof=self.secret.proof(context.me.peer, peer),
            name=context.me.name,
            expect=context.config.expect,
            federation=context.federation,
            federation_name=context.chain.genesis.name,
            members=context.live_population(),
            votes=self.votes,
            addresses=context.addresses[:16],
            imported=self.imported,
        )

    def voter_contacts(self) -> tuple[Contact, ...]:
        """Return the voters whose addresses this node knows."""
        context = self._context
        peers = [member.peer for member in context.chain.members() if member.weight]
        contacts = [Contact(peer, tuple(context.dialer.addresses(peer)[:ADDRESSES_OF_ONE])) for peer in peers]
        return tuple(contact for contact in contacts if contact.addresses)[:MAX_CONTACTS]

    def mark_for(self, ticket: bytes | None) -> Mark | None:
        """Return the function that derives an admission proposal's ID from the fleet secret.

        Return None unless `ticket` was issued to a machine that proved that it knows the secret.
        """
        if self.secret is not None and any(one.id == ticket for one in self.given.values()):
            return self.secret.proposal_id
        return None
