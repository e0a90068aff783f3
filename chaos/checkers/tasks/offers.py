"""Checks that, after the faults end, every member knows which agents it may borrow from each other member.

A borrower's copy of each lender's offers must match what that lender would offer it now. The number of free agents is
not compared, because lenders delay updates to it.

Hosts that are Byzantine, or have a lost or corrupted disk, are exempt. So is a lender while the borrower bans it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import permutations

from chaos.checkers.base import Checker
from chaos.checkers.tasks.lending import honest
from chaos.simulator.host import Host
from chaos.simulator.world import World
from lending.protocol.borrower.leases.borrowing import Borrowing
from lending.protocol.lender.lending import Lending
from lending.protocol.messages.task_messages import Offer
from mesh.protocol.node.node import Node


class OffersKnown(Checker):
    """Checks at the end of a run that offers have converged."""

    name = "offers-known"

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        return outdated_offers(world, core)


def outdated_offers(world: World, core: Sequence[Host]) -> Iterator[str]:
    """Yield a message for each borrower in `core` whose copy of a lender's offers is missing or out of date."""
    running = [host.process for host in core if host.process is not None and honest(host)]
    members = [(process.host, process.node) for process in running if isinstance(process.node, Node)]
    for (host, borrower), (other, lender) in permutations(members, 2):
        is_banned = borrower.context.scores.banned(other.peer, host.clocks.monotonic(world.now))
        if is_banned or not _should_be_linked(borrower, lender):
            continue
        lent = lender.services.find(Lending).offers_for(host.peer, other.clocks.monotonic(world.now))
        offered = _describe(lent.offers)
        known = _describe(borrower.services.find(Borrowing).offers.current(other.peer).values())
        if known != offered:
            yield f"{other.name} offers {offered} to {host.name}, which knows of {known}"


def _should_be_linked(borrower: Node, lender: Node) -> bool:
    """Return True if both nodes belong to members, and the lender is connected to the borrower or is a neighbour."""
    context, peer = borrower.context, lender.context.me.peer
    if not all(node.context.admitted() for node in (borrower, lender)):
        return False
    if context.swarm_of(peer) is None or lender.context.swarm_of(context.me.peer) is None:
        return False
    queen = context.chain.member_by_peer(peer)
    return context.links.is_established(peer) or (queen is not None and queen.swarm in context.neighbours())


def _describe(offers: Iterable[Offer]) -> str:
    pools = sorted(f"{offer.total} {offer.type} agents at a cost of {offer.cost_milli / 1000:g}" for offer in offers)
    return ", ".join(pools) or "no agents"
