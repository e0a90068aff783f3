"""Finds move destinations that lend to a borrower but not to this node, using MOVE_OFFERS messages.

For example, Alice and Carol both lend only to Bob. Alice receives no AGENT_OFFERS for Carol's pool, yet Bob's work
may move there. Each node therefore announces its restricted pools, and the swarms that may use them. If an owner has
not yet decided who may use a pool, its type is announced too, so that members can tell whom to ask for access.

MOVE_OFFERS also carries a list of trusted swarms. A task's permit cannot reflect what happens after it was signed, so
a swarm that blocks others, or stops trusting them, announces the remaining swarms. Every member stores that list,
because the swarm's work may move while the swarm is offline.

A swarm that excludes nobody sends no list. A stored list is therefore dropped if the swarm's queen does not send
one on a new connection.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.effects.agent_io import Pool
from lending.protocol.lender.entitlement import Entitlement
from lending.protocol.lender.notices import Reconfigured
from lending.protocol.lender.roster import Roster
from lending.protocol.messages.senders import guarded
from lending.protocol.messages.task_messages import (
    MAX_MOVE_OFFERS,
    MAX_TRUSTED,
    MoveOffer,
    MoveOffers,
    Offer,
    Trusted,
)
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.fleet_borrower import FLEET_SWARM
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Bytes16
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.ids import PeerId, SwarmId
from wire.time import Instant, seconds
from wire.types import MessageType

SILENCE = seconds(30)  # if no list arrives this long after connecting, the borrower excludes nobody


class Trust(Struct, frozen=True, array_like=True):
    """The body of a TRUSTED record."""

    borrower: Bytes16
    trusted: Trusted


class Destinations(Service):
    """Tracks where work may move: the pools that are lent to specific swarms, and the swarms each borrower trusts."""

    name = "destinations"

    def __init__(self, context: Context, direct: Direct, roster: Roster, entitlement: Entitlement) -> None:
        self._context = context
        self._direct = direct
        self._roster = roster
        self._entitlement = entitlement
        self._own = MoveOffers(())
        self._heard: dict[PeerId, MoveOffers] = {}
        self._trusted: dict[bytes, tuple[bytes, ...]] = {}  # by the borrower's swarm
        self.is_withdrawn: Callable[[SwarmId], bool] = lambda swarm: False  # see `TrustedLenders`

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {MessageType.MOVE_OFFERS: Heard(MoveOffers, self._on_offers)}
        return self._direct.table(guarded(self._context, heard, {}))

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {Reconfigured: lambda notice, now, out: self.publish(now, out)}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.TRUSTED:
            self._keep(cbor.decode_as(body, Trust))
        return kind is RecordKind.TRUSTED

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.TRUSTED, cbor.encode_struct(Trust(*row))) for row in self._trusted.items()]

    def begin(self, now: Instant, out: Outbox) -> None:
        self.publish(now, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        self.publish(now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Exchange move offers with a peer that has connected.

        After a failover, this is called again once both nodes know about the new queen.
        """
        if self._own != MoveOffers(()) or MessageType.MOVE_OFFERS in link.declarations.sent:
            self._tell(link.peer, now, out)
        if link.peer in self._heard:
            self._follow(link.peer, now, out)
        elif self._context.swarm_of(link.peer) in self._trusted:
            self._context.timers.set(("trusted", link.peer), now + SILENCE, partial(self._follow, link.peer))

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._heard.pop(link.peer, None)
        self._context.timers.cancel(("trusted", link.peer))

    def publish(self, now: Instant, out: Outbox) -> None:
        """Send new move offers to all members if this node's pools, their borrowers or its trust have changed."""
        offers = filter(None, map(self._offer, self._roster.pools.values()))
        lent_first = sorted(offers, key=lambda offer: not offer.borrowers)
        members = self._context.me.swarm, *self._context.others()
        why_distrusted = self._entitlement.blocks.why_distrusted
        trusted = tuple(swarm for swarm in members if not (why_distrusted(swarm) or self.is_withdrawn(swarm)))
        own = MoveOffers(tuple(lent_first[:MAX_MOVE_OFFERS]), None if trusted == members else trusted)
        if own != self._own:
            self._own = own
            for link in self._context.links.members():
                self._tell(link.peer, now, out)

    def trusted_by(self, borrower: PeerId) -> Trusted:
        """Return the swarms to which a borrower allows its work to move, or None if it excludes no swarm."""
        if borrower == self._context.me.peer:
            return self._own.trusted and self._own.trusted[:MAX_TRUSTED]
        return self._trusted.get(self._context.swarm_behind(borrower) or b"")

    def inherit(self, borrower: PeerId, trusted: Trusted, out: Outbox) -> None:
        """Update the stored list of swarms that an offline borrower trusts.

        `trusted` is the copy of that list that the source node sent with a move. The update can remove swarms from an
        existing list, but never add any.
        """
        swarm, known = self._context.swarm_behind(borrower), self.trusted_by(borrower)
        if (
            swarm is not None
            and trusted is not None
            and not self._direct.reaches(self._context.successor_of(borrower))
        ):
            self._write(Trust(swarm, tuple(one for one in trusted if known is None or one in known)), out)

    def lending_to(self, borrower: PeerId, type_: str) -> dict[PeerId, Offer]:
        """Return the nodes that have a restricted pool of this agent type which `borrower` may use.

        Each node is mapped to a placeholder offer, because its number of free agents is unknown.
        """
        swarm = self._context.swarm_of(borrower)
        return {
            peer: Offer(type_, total=1, free=0, cost_milli=offer.cost_milli, max_duration_s=0)
            for peer, heard in self._heard.items()
            for offer in heard.offers
            if offer.type == type_ and swarm in offer.borrowers
        }

    def lent_to_others(self) -> list[tuple[PeerId, str]]:
        """Return (node, agent type) for each pool of another node that this swarm is not allowed to borrow from."""
        me = self._context.me.swarm
        return [
            (peer, offer.type)
            for peer, heard in self._heard.items()
            for offer in heard.offers
            if me not in offer.borrowers
        ]

    def _offer(self, pool: Pool) -> MoveOffer | None:
        """Return the pool's announcement, or None if its owner lends it to every member or to none."""
        others = self._context.others()
        is_undecided = any(self._entitlement.is_undecided(swarm, pool) for swarm in others)
        if "*" in pool.lend_to and not is_undecided:
            return None
        if allowed := tuple(swarm for swarm in (*others, FLEET_SWARM) if self._entitlement.is_lent_to(swarm, pool)):
            return MoveOffer(pool.type, pool.cost_milli, allowed)
        return MoveOffer(pool.type, 0, ()) if is_undecided else None

    def _on_offers(self, peer: PeerId, offers: MoveOffers, now: Instant, out: Outbox) -> None:
        self._heard[peer] = offers
        self._follow(peer, now, out)

    def _tell(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        """Send `peer` this node's MOVE_OFFERS message, with the list of swarms that this node trusts.

        The recipient's own swarm is always added to the list, even if that swarm is blocked. If the resulting list
        contains all other members, the message is sent without a list.
        """
        trusted, swarm = self._own.trusted, self._context.swarm_of(peer)
        if trusted is not None:
            trusted = tuple(dict.fromkeys((*filter(None, [swarm]), *trusted)))
            trusted = None if set(trusted) >= set(self._context.others()) else trusted[:MAX_TRUSTED]
        self._direct.send(peer, MessageType.MOVE_OFFERS, replace(self._own, trusted=trusted), now, out)

    def _follow(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        """Store the list of trusted swarms that `peer` sent, or record that it sent none.

        Does nothing unless `peer` is the queen of its swarm.
        """
        member = self._context.chain.member_by_peer(peer)
        if member is not None and member.peer == peer and (peer in self._heard or self._direct.reaches(peer)):
            self._write(Trust(member.swarm, self._heard.get(peer, MoveOffers(())).trusted), out)

    def _write(self, trust: Trust, out: Outbox) -> None:
        if self._trusted.get(trust.borrower) != trust.trusted:
            self._keep(trust)
            out.persist(RecordKind.TRUSTED, cbor.encode_struct(trust))

    def _keep(self, trust: Trust) -> None:
        if trust.trusted is None:
            self._trusted.pop(trust.borrower, None)
        else:
            self._trusted[trust.borrower] = trust.trusted
