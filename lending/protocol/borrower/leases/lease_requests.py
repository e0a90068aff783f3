"""Sends lease requests and waits for the answers.

The node prefers local agents. Local and remote agents are requested with the same messages
(`mesh.protocol.core.direct`). If no local agent is free, the node picks two random lenders that have a free agent,
and asks the one with the better terms (cost first, then load). If that lender does not respond within 50 ms, a second
lender is asked too.

An open booking overrides this selection: only the booking's lender is asked.

If a lender refuses because all its agents are busy, it sends new offers as soon as an agent is free. Each request
ends with exactly one notice, `Granted` or `Declined`.
"""

from __future__ import annotations

from collections.abc import Mapping

from consensus.governance.proposals import ProposalId
from lending.protocol.borrower.leases.lease import Request
from lending.protocol.borrower.leases.negotiation.forecast import Forecast
from lending.protocol.borrower.leases.offers import ReceivedOffers, Requirements
from lending.protocol.borrower.notices import Declined, ForecastChanged, OffersChanged
from lending.protocol.borrower.records.task import YEAR_S
from lending.protocol.messages.senders import Sender, guarded
from lending.protocol.messages.task_messages import AgentOffers, LeaseGrant, LeaseRefusal, LeaseRequest
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.service import Inbound, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import MessageType

SILENT = seconds(0.05)
REQUEST_ENDS = seconds(5)
MAX_REQUESTS = 64  # limits the open requests, since a lender may claim to have any number of free agents
MAX_WAITLISTS = 4  # the maximum number of busy lenders at which this node registers as waiting


class LeaseRequests(Service):
    """Receives offers and sends lease requests. `Borrowing` handles the grants."""

    def __init__(self, context: Context, direct: Direct, offers: ReceivedOffers) -> None:
        self._context = context
        self._direct = direct
        self._offers = offers
        self._requests: dict[bytes, Request] = {}  # by correlation ID
        # (lender, type, conversation) -> the priority last sent.
        self._waits_at: dict[tuple[PeerId, str, str], int] = {}
        self._own_refusals: dict[tuple[bytes, str, bool], str] = {}  # by `_own_kind`
        self.forecast = Forecast(context, offers)

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {
            MessageType.AGENT_OFFERS: Heard(AgentOffers, self._on_offers),
            MessageType.LEASE_REFUSAL: Heard(LeaseRefusal, self._on_refusal),
        }
        return self._direct.table(guarded(self._context, heard, {Sender.ASKED: self.was_asked}))

    def was_asked(self, peer: PeerId, answer: LeaseGrant | LeaseRefusal) -> bool:
        return answer.correlation in self._requests and self._requests[answer.correlation].peer == peer

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._offers.unlinked(link.peer)
        self.forecast.unlinked(link.peer)
        self._forget_waits(link.peer)
        for correlation in [key for key, request in self._requests.items() if request.peer == link.peer]:
            self._give_up(correlation, "the connection was lost", out)

    def _on_offers(self, peer: PeerId, message: AgentOffers, now: Instant, out: Outbox) -> None:
        self._offers.update(peer, message.offers)
        self._forget_waits(peer)
        out.notify(OffersChanged())

    # for tasks

    def ask(self, want: Requirements, now: Instant, out: Outbox) -> bool:
        """Request a lease from a lender that has a free agent. Return False if no request was sent."""
        if self._is_for_caller(want):
            return self._ask_own(want, now, out)
        refused = (PeerId(want.pinned_lender), want.type, want.conversation) in self._waits_at
        peer = (
            None
            if want.lease is not None or refused or len(self._requests) >= MAX_REQUESTS
            else self._offers.choose(want)
        )
        if peer is None:
            return False
        correlation = self._request_one(peer, want, now, out)

        def silent(then: Instant, outbox: Outbox) -> None:
            if (second := self._offers.choose(want, without=peer)) is not None:
                self._request_one(second, want, then, outbox)

        if peer != self._context.me.peer:
            self._context.timers.set(("silent", correlation), now + SILENT, silent)
        return True

    def _is_for_caller(self, want: Requirements) -> bool:
        return bool(want.caller) and any(peer == self._context.me.peer for peer, _ in self._offers.matching(want))

    def _ask_own(self, want: Requirements, now: Instant, out: Outbox) -> bool:
        """Request one of this node's agents for the caller of a hosted agent.

        The node's offers to itself do not say what is free for that caller, so it asks for one at a time, until it is
        refused.
        """
        asked = (_own_kind(one.want) for one in self._requests.values())
        if _own_kind(want) in (*asked, *self._own_refusals):
            return False
        self._request_one(self._context.me.peer, want, now, out)
        return True

    def own_refusal(self, want: Requirements) -> str:
        """Return why this node's agents are not working for a caller, or ""."""
        return self._own_refusals.get(_own_kind(want), "")

    def ask_booked(self, want: Requirements, lender: PeerId, unused: int, now: Instant, out: Outbox) -> bool:
        """Request one of a booking's `unused` agents. Return False if all of them have already been requested."""
        asked = sum(
            one.booked and (one.peer, one.want.type) == (lender, want.type) for one in self._requests.values()
        )
        if asked >= unused or (lender, want.type) in self.forecast.denied or len(self._requests) >= MAX_REQUESTS:
            return False
        self._request_one(lender, want, now, out, booked=True)
        return True

    def wait(self, want: Requirements, now: Instant, out: Outbox) -> None:
        """Join the waiting lists of some busy lenders by sending each a lease request.

        A busy lender refuses the request, but then sends new offers as soon as one of its agents is free.
        """
        if want.hosted or self._is_for_caller(want):
            return
        lenders = (
            [PeerId(want.pinned_lender)]
            if want.pinned_lender
            else list(self._offers.candidates(want._replace(hosted=False)))[:MAX_WAITLISTS]
        )
        for peer in filter(self._direct.reaches, lenders if want.lease is None else ()):
            if self._tell_priority(peer, want):
                self._request_one(peer, want, now, out)

    def _tell_priority(self, peer: PeerId, want: Requirements) -> bool:
        """Record the priority with which this node is waiting for an agent from the lender `peer`.

        Return True if the node was not already waiting for that lender, or if the priority has increased.
        """
        previous = self._waits_at.get((peer, want.type, want.conversation), -1)
        self._waits_at[peer, want.type, want.conversation] = max(previous, want.priority)
        return want.priority > previous

    def _forget_waits(self, peer: PeerId) -> None:
        self._waits_at = {row: priority for row, priority in self._waits_at.items() if row[0] != peer}
        if peer == self._context.me.peer:
            self._own_refusals.clear()

    def look_again(self) -> None:
        """Forget which lenders' waiting lists this node has joined.

        The node will then send those lenders new requests, in case an earlier message was lost.
        """
        self._waits_at.clear()
        self._own_refusals.clear()
        self.forecast.denied.clear()

    def asked_for(self) -> set[str]:
        """Return the `Requirements.name` (the task ID) of every request that has not been answered yet."""
        return {request.want.name for request in self._requests.values()}

    def asks_by(self, decision: ProposalId) -> bool:
        """Return True if this node has an unanswered lease request for the agents that the vote `decision`
        allocated.
        """
        return any(request.decision == decision for request in self._requests.values())

    # from a request to its answer

    def _request_one(
        self, peer: PeerId, want: Requirements, now: Instant, out: Outbox, booked: bool = False
    ) -> bytes:
        offer = self._offers.of(peer, want.type)
        duration_s = YEAR_S if offer is None else max(1, min(YEAR_S, offer.max_duration_s))
        return self.send(Request(peer, want, now, booked=booked), duration_s, now, out)

    def send(self, request: Request, duration_s: int, now: Instant, out: Outbox) -> bytes:
        """Send a lease request, and return its correlation ID."""
        correlation, want = self._context.rng.bytes(16), request.want
        self._requests[correlation] = request
        caller = want.caller if request.peer == self._context.me.peer else b""
        if not caller:
            self._offers.adjust(request.peer, want.type, -request.count)
        message = LeaseRequest(
            correlation=correlation,
            type=want.type,
            count=request.count,
            duration_s=duration_s,
            budget_milli=want.budget_milli,
            decision=request.decision,
            priority=want.priority,
            conversation=want.conversation,
            context=request.context.encode(),
            caller=caller,
            is_resumed=want.is_resumed,
        )
        self._direct.send(request.peer, MessageType.LEASE_REQUEST, message, now, out)

        def unanswered(then: Instant, outbox: Outbox) -> None:
            self._give_up(correlation, "the request timed out", outbox)

        self._context.timers.set(("request", correlation), now + REQUEST_ENDS, unanswered)
        return correlation

    def _answered(self, correlation: bytes) -> Request:
        self._context.timers.cancel(("request", correlation))
        self._context.timers.cancel(("silent", correlation))
        return self._requests.pop(correlation)

    def _give_up(self, correlation: bytes, why: str, out: Outbox) -> None:
        self._decline(Declined(self._answered(correlation), why), out)

    def _decline(self, declined: Declined, out: Outbox) -> None:
        if declined.request.booked:
            self.forecast.denied.add((declined.request.peer, declined.request.want.type))
        out.notify(declined)

    def _on_refusal(self, peer: PeerId, refusal: LeaseRefusal, now: Instant, out: Outbox) -> None:
        request = self._answered(refusal.correlation)
        if request.want.caller and peer == self._context.me.peer:
            self._own_refusals[_own_kind(request.want)] = refusal.reason
            self._decline(Declined(request, refusal.reason, refusal), out)
            return
        self._tell_priority(peer, request.want)
        if not (refusal.moved_to or refusal.gone) or not request.want.conversation:
            self._offers.refused(peer, request.want.type, "" if refusal.busy else refusal.reason)
        if self.forecast.refused(peer, request.want.type, refusal, now):
            out.notify(ForecastChanged())
        self._decline(Declined(request, refusal.reason, refusal), out)

    def granted(self, grant: LeaseGrant) -> Request:
        """Mark the lease request that `grant` responds to as answered, and return that request."""
        request = self._answered(grant.correlation)
        self.forecast.granted(request.peer, request.want.type)
        if request.want.conversation:  # so that the next turn can send its request immediately
            self._waits_at.pop((request.peer, request.want.type, request.want.conversation), None)
        return request

    @property
    def were_at_limit(self) -> bool:
        """True if this node had MAX_REQUESTS lease requests open just before the last response arrived.

        If so, an earlier call to `ask` may have failed because of that limit, and should be retried.
        """
        return len(self._requests) >= MAX_REQUESTS - 1


def _own_kind(want: Requirements) -> tuple[bytes, str, bool]:
    """Return what determines this node's answer to its own request for a caller."""
    return want.caller, want.type, want.is_resumed
