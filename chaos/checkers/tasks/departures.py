"""Checks that a node retains no data for a swarm once the node's chain shows that the swarm left or was expelled.

The node must end the swarm's leases immediately. Other data may remain only while the node is deleting it, and all
deletions must finish by the end of the run. There are two exceptions. If the node's own swarm has left the
federation, the node keeps the changes that are still waiting for review. It also keeps the results of an expired
swarm's tasks.

Hosts that are Byzantine, or have a lost or corrupted disk, are exempt.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from chaos.checkers.base import Checker
from chaos.checkers.tasks.lending import honest
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from lending.protocol.borrower.leases.borrowing import Borrowing
from lending.protocol.coding.lender.conversations import Conversation, Conversations
from lending.protocol.coding.lender.project.drafts import Draft, Drafts
from lending.protocol.coding.lender.project.review import Review
from lending.protocol.coding.lender.project.reviews import Reviews
from lending.protocol.coding.lender.unfinished import Turn
from lending.protocol.copies.deletions import Deletion, Deletions
from lending.protocol.copies.quota import Copy, DiskQuota
from lending.protocol.lender.lending import Lending
from lending.protocol.lender.results import KeptResult
from lending.protocol.lender.roster import borrower_of
from lending.protocol.lender.runs import Runs
from lending.protocol.lender.saved_outcomes import SavedOutcomes
from lending.protocol.lender.step_relay import Outcome
from lending.protocol.migration.target import Arrivals, Staged
from mesh.protocol.effects import RecordKind
from mesh.protocol.events import InEvent
from mesh.protocol.node.node import Node
from wire import cbor
from wire.ids import PeerId

_STORES = Runs, SavedOutcomes, Conversations, Drafts, Reviews, DiskQuota, Arrivals
_BORROWER: dict[RecordKind, Callable[[bytes], str]] = {
    RecordKind.RUN_RESULT: lambda body: cbor.decode_as(body, KeptResult).peer,
    RecordKind.OUTCOME: lambda body: borrower_of(cbor.decode_as(body, Outcome).run),
    RecordKind.TURN: lambda body: cbor.decode_as(body, Turn).conversation.borrower,
    RecordKind.CONVERSATION: lambda body: cbor.decode_as(body, Conversation).borrower,
    RecordKind.DRAFT: lambda body: cbor.decode_as(body, Draft).borrower,
    RecordKind.REVIEW: lambda body: _borrower_of(cbor.decode_as(body, Review)),
    RecordKind.COPY: lambda body: cbor.decode_as(body, Copy).borrower,
    RecordKind.ARRIVAL: lambda body: cbor.decode_as(body, Staged).request.borrower,
}


class NothingKept(Checker):
    """Checks that a node has no leases or records for swarms that its own chain lists as former members."""

    name = "departed"
    every = 64

    def stepped(self, world: World, process: Running, event: InEvent) -> Iterator[str]:
        return kept_for_former_members(process.node) if honest(process.host) else iter(())

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        yield from undeleted(core)
        for host in filter(honest, core):
            if host.process is not None:
                yield from (f"{host.name}: {what}" for what in kept_for_former_members(host.process.node))


def kept_for_former_members(node: Node) -> Iterator[str]:
    """Describe any data that a node still stores for a former member, other than data that it is already deleting."""
    if not (gone := _former(node)):
        return
    services = node.services
    roster = services.find(Lending)._roster
    held = [("a lease", one.borrower) for one in roster.leases.values()]
    held += [("a forwarding address", borrower) for borrower, _ in roster.forwarding]
    held += [("a borrowed lease", peer) for peer in gone if services.find(Borrowing).leases_of(peer)]
    deleting = {peer for deletion in _deletions(node) for peer in deletion.peers}
    kept = {(kind, peer) for kind in (RecordKind.RUN_RESULT, RecordKind.OUTCOME) for peer in _expired(node)}
    for store in _STORES:
        records = (record for record in services.find(store).records() if not _is_own_to_review(node, *record))
        rows = ((kind, PeerId(_BORROWER[kind](body))) for kind, body in records)
        held += [
            (f"a {kind.name} record", peer)
            for kind, peer in rows
            if peer not in deleting and (kind, peer) not in kept
        ]
    yield from (f"the node still has {what} for former member {gone[peer]}" for what, peer in held if peer in gone)


def undeleted(core: Sequence[Host]) -> list[str]:
    """Return a message for each node in `core` that is still deleting a former member's data."""
    running = (host.process for host in core if host.process is not None and honest(host))
    return [
        f"{one.host.name} never finished deleting a former member's data" for one in running if _deletions(one.node)
    ]


def _is_own_to_review(node: Node, kind: RecordKind, body: bytes) -> bool:
    return kind is RecordKind.REVIEW and node.context.is_out() and cbor.decode_as(body, Review).is_open


def _borrower_of(review: Review) -> str:
    """Return the peer ID of a review's borrower.

    Return "" if the review is closed and its contents have been deleted, because such a review holds none of the
    borrower's data.
    """
    texts = review.draft.requests, review.change.diff, review.answer, review.result and review.result.value
    return review.draft.borrower if review.is_open or review.draft.changes or any(texts) else ""


def _deletions(node: Node) -> list[Deletion]:
    found = (cbor.decode_as(body, Deletion) for _, body in node.services.find(Deletions).records())
    return [deletion for deletion in found if deletion.asked is None]


def _expired(node: Node) -> list[PeerId]:
    membership = node.context.chain.state.membership
    return [one.peer for one in membership.everyone.values() if membership.has_expired(one.swarm)]


def _former(node: Node) -> dict[PeerId, str]:
    """Return a map from queen peer ID to swarm name, for each swarm that is no longer in this node's federation."""
    context = node.context
    others = (one for one in context.chain.state.membership.everyone.values() if one.swarm != context.me.swarm)
    gone = (one for one in others if context.is_out() or context.chain.member(one.swarm) is None)
    return {term.peer: one.name for one in gone for term in one.terms.values()}
