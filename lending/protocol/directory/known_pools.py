"""Tracks the pools of other swarms, whether they are online or not.

A connected lender's offers show what it currently lends. For a disconnected lender, its catalog lists the public
pools. Pools that are lent only to specific swarms are not in any catalog, so this node saves the last offers that it
received for them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec import Struct
from msgspec.structs import replace

from consensus.membership import Member
from lending.protocol.borrower.leases.offers import OFFERS_WITHIN, ReceivedOffers
from lending.protocol.borrower.notices import OffersChanged
from lending.protocol.directory.catalog import ListedPool, ListedPools, catalog_of, listed
from lending.protocol.directory.upgrade import upgrade_pool
from lending.protocol.messages.task_messages import Offer
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import Departed
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Bytes16
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.ids import PeerId, SwarmId
from wire.time import Instant, seconds

# Changes within this period are batched into one write, however often a lender changes its offers.
SAVE_AFTER = seconds(10)
_TIMER = "known pools"


class _Saved(Struct, frozen=True, array_like=True):
    """An OFFERED record: the pools that a swarm last offered to this one, excluding those in its catalog."""

    swarm: Bytes16
    pools: ListedPools


class KnownPools(Service):
    """Combines current offers, catalogs and saved offers into one view of each member's pools."""

    name = "offered"

    def __init__(self, context: Context, offers: ReceivedOffers) -> None:
        self._context = context
        self._offers = offers
        self._saved: dict[SwarmId, tuple[ListedPool, ...]] = {}
        offers.remembered_types = lambda member: [pool.type for pool in self.of(member)]

    def of(self, member: Member) -> list[ListedPool]:
        """Return the pools that a member lends to this swarm, or lent when it was last seen."""
        catalog, offers = catalog_of(self._context, member.swarm), self.offers_of(member)
        if self._context.links.of_swarm(member.swarm) is None or self._offers.is_reconnecting(member.peer):
            pools = {pool.type: pool for pool in self._saved.get(member.swarm, ())} | catalog
        else:
            pools = {type_: pool for type_, pool in catalog.items() if self._offers.is_forbidden(type_)}
        pools |= {type_: listed(offer) for type_, offer in offers.items()}
        return [upgrade_pool(pools[type_]) for type_ in sorted(pools)]

    def offers_of(self, member: Member) -> Mapping[str, Offer]:
        """Return the current offers of a member's queen and backups by type, with their agent counts summed."""
        offers = dict(self._offers.current(PeerId(member.peer)))
        for backup in member.backups:
            for type_, offer in self._offers.current(PeerId(backup.peer)).items():
                known = offers.get(type_) or replace(offer, total=0, free=0, failing=0)
                total, free = known.total + offer.total, known.free + offer.free
                offers[type_] = replace(known, total=total, free=free, failing=known.failing + offer.failing)
        return offers

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {
            OffersChanged: lambda changed, now, out: self._save_soon(now),
            Departed: lambda departed, now, out: self._save(departed.swarm, (), out),
        }

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        was_lending = link.swarm in self._saved or self._offers.last(link.peer)
        if was_lending or (link.swarm is not None and catalog_of(self._context, link.swarm)):
            self._offers.expect(link.peer, now)
        # A member that has stopped lending sends no offers, so its saved pools must be rechecked without any.
        if was_lending:
            self._save_soon(now)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        member = self._context.chain.member_by_peer(link.peer)
        if member is not None and (offers := self._offers.last(link.peer)) is not None:
            self._save_offers(member, offers, out)

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is not RecordKind.OFFERED:
            return False
        self._keep(cbor.decode_as(body, _Saved))
        return True

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.OFFERED, cbor.encode_struct(_Saved(*row))) for row in self._saved.items()]

    def _save_soon(self, now: Instant) -> None:
        if self._context.timers.when(_TIMER) is None:
            self._context.timers.set(_TIMER, now + SAVE_AFTER, self._save_all)

    def _save_all(self, now: Instant, out: Outbox) -> None:
        for link in self._context.links.members():
            if now - link.since < OFFERS_WITHIN:
                self._save_soon(now)
            elif (member := self._context.chain.member_by_peer(link.peer)) is not None:
                self._offers.is_back(link.peer)
                self._save_offers(member, self._offers.current(link.peer), out)

    def _save_offers(self, member: Member, offers: Mapping[str, Offer], out: Outbox) -> None:
        public = catalog_of(self._context, member.swarm) if offers else {}
        self._save(member.swarm, tuple(listed(one) for one in offers.values() if one.type not in public), out)

    def _save(self, swarm: SwarmId, pools: tuple[ListedPool, ...], out: Outbox) -> None:
        if pools != self._saved.get(swarm, ()):
            saved = _Saved(swarm, pools)
            self._keep(saved)
            out.persist(RecordKind.OFFERED, cbor.encode_struct(saved))

    def _keep(self, saved: _Saved) -> None:
        if saved.pools:
            self._saved[SwarmId(saved.swarm)] = saved.pools
        else:
            self._saved.pop(SwarmId(saved.swarm), None)
