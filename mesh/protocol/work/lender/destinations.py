"""MOVE_OFFERS: finding swarms that lend to a borrower, but not to this node.

Alice and Carol both lend to Bob alone. AGENT_OFFERS tell Alice nothing of Carol's pool, yet his work may move there.
So each node tells the members which pools it lends to named swarms, and to which.
"""

from __future__ import annotations

from collections.abc import Mapping

from mesh.protocol.agent_io import Pool
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.service import Inbound, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.work.lender.entitlement import Entitlement
from mesh.protocol.work.lender.roster import Roster
from mesh.protocol.work.messages import MoveOffer, MoveOffers, Offer
from mesh.protocol.work.senders import guarded
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MessageType


class Destinations(Service):
    """The pools that this node and others lend to named swarms."""

    name = "destinations"

    def __init__(self, context: Context, direct: Direct, roster: Roster, entitlement: Entitlement) -> None:
        self._context = context
        self._direct = direct
        self._roster = roster
        self._entitlement = entitlement
        self._own = MoveOffers(())
        self._heard: dict[PeerId, MoveOffers] = {}

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {MessageType.MOVE_OFFERS: Heard(MoveOffers, self._on_offers)}
        return self._direct.table(guarded(self._context, heard, {}))

    def begin(self, now: Instant, out: Outbox) -> None:
        self.publish(now, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        self.publish(now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        if self._own.offers:
            self._direct.send(link.peer, MessageType.MOVE_OFFERS, self._own, now, out)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._heard.pop(link.peer, None)

    def publish(self, now: Instant, out: Outbox) -> None:
        """Tell the members if pools or their borrowers have changed."""
        offers = [self._offer(pool) for pool in self._roster.pools.values() if "*" not in pool.lend_to]
        own = MoveOffers(tuple(offer for offer in offers if offer.borrowers))
        if own != self._own:
            self._own = own
            for link in self._context.links.members():
                self._direct.send(link.peer, MessageType.MOVE_OFFERS, own, now, out)

    def lending_to(self, borrower: PeerId, type_: str) -> dict[PeerId, Offer]:
        """Return the nodes that lend this type to the borrower by name. Their number of free agents is unknown."""
        swarm = self._context.swarm_of(borrower)
        return {
            peer: Offer(type_, total=1, free=0, cost_milli=offer.cost_milli, max_duration_s=0)
            for peer, heard in self._heard.items()
            for offer in heard.offers
            if offer.type == type_ and swarm in offer.borrowers
        }

    def lent_to_others(self) -> list[tuple[PeerId, str]]:
        """Return the nodes and types of the pools that are lent by name, and not to this swarm."""
        me = self._context.me.swarm
        return [
            (peer, offer.type)
            for peer, heard in self._heard.items()
            for offer in heard.offers
            if me not in offer.borrowers
        ]

    def _offer(self, pool: Pool) -> MoveOffer:
        named = [swarm for swarm in self._context.others() if self._entitlement.is_named(swarm, pool.lend_to)]
        allowed = (swarm for swarm in named if not self._entitlement.is_blocked(swarm))
        return MoveOffer(pool.type, pool.cost_milli, tuple(allowed))

    def _on_offers(self, peer: PeerId, offers: MoveOffers, now: Instant, out: Outbox) -> None:
        self._heard[peer] = offers
