"""Leases that this node holds without a task, as a result of `zenmesh request` or an allocation by the queens."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial

from msgspec import Struct

from consensus.governance.actions import AllocateAgents, read_directive
from consensus.governance.proposals import ProposalId
from consensus.governance.state import directive_table
from lending.protocol.borrower.leases.borrowing import Borrowing
from lending.protocol.borrower.leases.lease import BorrowedLease, Request
from lending.protocol.borrower.leases.negotiation.wording import offer_text
from lending.protocol.borrower.leases.offers import ReceivedOffers, Requirements, milli
from lending.protocol.borrower.notices import AgentsMayBeFree, Declined, Granted, LeaseLost, OffersChanged
from lending.protocol.borrower.records.attempt import task_of
from lending.protocol.commands.priorities import lease_priority
from lending.protocol.commands.task_commands import PRIORITIES, ReleaseAgent, RequestAgents
from mesh.protocol.commands import Failure, FailureKind, Outcome, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, OnNotice, Service
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId, SwarmId
from wire.time import Instant, seconds
from zenmesh import results


@dataclass(slots=True)
class _Order:
    """A pending `zenmesh request` command."""

    request_id: int
    operation: RequestAgents
    until: Instant  # it waits for a free agent until this time
    asked: list[PeerId] = field(default_factory=list)
    got: list[BorrowedLease] = field(default_factory=list)
    refusals: list[str] = field(default_factory=list)
    waits_s: list[float] = field(default_factory=list)  # seconds until each lender that refused has a free agent
    offered: bool = False  # a refusal included a window that can be booked

    @property
    def want(self) -> Requirements:
        wanted = self.operation
        return Requirements(
            "", wanted.type, milli(wanted.budget), wanted.swarm, priority=PRIORITIES.index(wanted.priority)
        )


class Reservations(Service):
    """Requests leases that are not tied to a task, and asks `Borrowing` to keep them."""

    def __init__(self, context: Context, offers: ReceivedOffers, borrowing: Borrowing) -> None:
        self._context = context
        self._offers = offers
        self._borrowing = borrowing
        self._requests = borrowing.requests
        self.bookings = borrowing.bookings
        self._orders: dict[int, _Order] = {}  # by request ID, while waiting for a lender's answer
        self._waiting: dict[int, _Order] = {}  # by request ID, while waiting for a free agent
        self._followed = directive_table()  # the decisions seen at the last check
        # Allocations to this swarm, and their end times.
        self._given: dict[ProposalId, tuple[AllocateAgents, int]] = {}

    def commands(self) -> Mapping[type, OnCommand]:
        return {RequestAgents: self._request_agents, ReleaseAgent: self._release_agent}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {
            Granted: self._granted,
            Declined: self._declined,
            OffersChanged: self._offers_changed,
            # The lost lease may belong to an allocation.
            LeaseLost: lambda notice, now, out: self.chain_grew(now, out),
        }

    def _offers_changed(self, notice: OffersChanged, now: Instant, out: Outbox) -> None:
        self.chain_grew(now, out)
        for order in sorted(self._waiting.values(), key=lambda order: (-order.want.priority, order.request_id)):
            self._ask_again(order, now, out)

    def _ask_again(self, order: _Order, now: Instant, out: Outbox) -> None:
        del self._waiting[order.request_id]
        self._context.timers.cancel(("lease order", order.request_id))
        self._ask_next(_Order(order.request_id, order.operation, order.until), now, out)

    def _granted(self, notice: Granted, now: Instant, out: Outbox) -> None:
        request = notice.request
        if request.for_task:
            return
        for borrowed in notice.leases:
            self._borrowing.hold(borrowed, now, out, request.decision, request.want.priority)
        if request.command is None:
            out.notify(AgentsMayBeFree())
        else:
            order = self._orders.pop(request.command)
            order.got += notice.leases
            self._ask_next(order, now, out)

    def _declined(self, notice: Declined, now: Instant, out: Outbox) -> None:
        """Handle a lender's refusal. For a `zenmesh request` command, try the next lender.

        If the request was for agents that the queens allocated, it is retried only when new offers arrive.
        """
        if notice.request.command is not None:
            order = self._orders.pop(notice.request.command)
            self._note_refusal(order, notice, now)
            self._ask_next(order, now, out)

    def _note_refusal(self, order: _Order, notice: Declined, now: Instant) -> None:
        peer, refusal, why = notice.request.peer, notice.refusal, notice.why
        free_ms = None if refusal is None else self._requests.forecast.free_ms(peer, refusal, now)
        if free_ms is not None:
            order.waits_s.append((free_ms - self._context.wall_ms(now)) / 1000)
        elif refusal is None or refusal.busy:  # the lender did not respond, or did not say when an agent will be free
            order.waits_s.append(0)
        if refusal is not None and (window := refusal.window) is not None and window.starts_in_ms > 0:
            why, order.offered = f"{why}, but offers {offer_text(window, window.starts_in_ms)}", True
        order.refusals.append(f"{self._context.name_of_peer(peer)}: {why}")

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Request any agents that the queens have allocated to this swarm and that this node has not leased yet."""
        context = self._context
        directives = context.chain.standing.directives
        for proposal in directives.since(self._followed):
            details = read_directive(directives[proposal])
            if isinstance(details, AllocateAgents) and details.borrower == context.me.swarm.hex():
                self._given[proposal] = details, directives[proposal].time_ms + details.duration_ms
        self._followed = directives
        self._given = {
            proposal: given
            for proposal, given in self._given.items()
            if proposal in directives and given[1] > context.chain.time_ms
        }
        for proposal, (details, ends_ms) in sorted(
            self._given.items(), key=lambda row: -PRIORITIES.index(row[1][0].priority)
        ):
            lender = context.chain.member(SwarmId(bytes.fromhex(details.lender)))
            left_ms = ends_ms - context.chain_ms(now)
            held = sum(
                1 for borrowed in self._borrowing.held() if borrowed.held and borrowed.held.decision == proposal
            )
            asked = self._requests.asks_by(proposal)
            offered = lender is not None and self._offers.of(lender.peer, details.agent_type) is not None
            if lender is not None and offered and left_ms >= 1000 and held < details.count and not asked:
                want = Requirements("", details.agent_type, priority=PRIORITIES.index(details.priority))
                request = Request(lender.peer, want, now, details.count - held, decision=proposal)
                self._requests.send(request, left_ms // 1000, now, out)

    # commands

    def rows(self) -> list[results.Lease]:
        """Return the held leases as rows for display."""
        return [self._row(borrowed) for borrowed in self._borrowing.held()]

    def _row(self, borrowed: BorrowedLease) -> results.Lease:
        priority = lease_priority(self._context.chain, borrowed.lease.id, borrowed.priority)
        return {
            "lease": borrowed.lease.id.hex(),
            "type": borrowed.type,
            "swarm": self._context.name_of_peer(borrowed.lender),
            "agent": borrowed.lease.agent,
            "task": task_of(borrowed.run) or None,
            "cost": borrowed.lease.cost_milli / 1000,
            "ends_ms": None if borrowed.held is None else borrowed.held.ends_ms,
            "priority": None if priority is None else priority.value,
        }

    def _request_agents(self, request_id: int, operation: RequestAgents, now: Instant, out: Outbox) -> None:
        refusal = self._borrowing.refusal(operation.type, operation.swarm, now)
        if refusal is not None:
            out.reply(request_id, refusal)
        else:
            self._borrowing.release_spare(now, out)
            self._ask_next(_Order(request_id, operation, now + seconds(operation.wait_s)), now, out)

    def _ask_next(self, order: _Order, now: Instant, out: Outbox) -> None:
        """Ask the next lender for the agents that are still needed.

        Once there are enough agents, or no lender is left to ask, reply to the client with the leases obtained.
        If no lease was obtained and the request allows waiting, wait for a free agent instead.
        """
        wanted, missing = order.operation, order.operation.count - len(order.got)
        others = [(peer, offer) for peer, offer in self._offers.matching(order.want) if peer not in order.asked]
        if missing > 0 and others:
            me, booked = self._context.me.peer, self._borrowing.unused_bookings(order.want, now)
            peer, _ = min(
                others,
                key=lambda one: (
                    one[0] not in booked,
                    one[0] != me,
                    -min(one[1].free, missing),
                    self._offers.terms(one[0], wanted.type),
                ),
            )
            order.asked.append(peer)
            self._orders[order.request_id] = order
            request = Request(peer, order.want, now, missing, order.request_id, context=wanted.context)
            self._requests.send(request, wanted.duration_s, now, out)
            return
        if not order.got and now < order.until and (order.waits_s or not order.refusals):
            self._waiting[order.request_id] = order
            self._context.timers.set(("lease order", order.request_id), order.until, partial(self._ask_again, order))
            return
        outcome: Outcome = Success(result=results.HeldLeases(leases=list(map(self._row, order.got))))
        if not order.got:
            why = "; ".join(order.refusals) or self._borrowing.why_waiting(order.want)
            message = f"no agent of type {wanted.type} is available: {why}"
            if order.offered:
                message += ". Use --within to book the best offer"
            wait_s = min(order.waits_s, default=None if order.refusals else 0)
            retry_after_s = None if wait_s is None else max(1.0, wait_s)
            outcome = Failure(kind=FailureKind.REJECTED, message=message, retry_after_s=retry_after_s)
        out.reply(order.request_id, outcome)
        out.notify(AgentsMayBeFree())

    def _release_agent(self, request_id: int, operation: ReleaseAgent, now: Instant, out: Outbox) -> None:
        borrowed = self._borrowing.find_held(operation.lease)
        outcome: Outcome
        if borrowed is None:
            message = f"this node holds no lease {operation.lease}: see `zenmesh leases`"
            outcome = Failure(kind=FailureKind.USAGE, message=message)
        elif borrowed.run:
            task = borrowed.run[:8]
            message = (
                f"the lease is in use by task {task}: wait for the task to finish,"
                f" or run `zenmesh task cancel {task}`"
            )
            outcome = Failure(kind=FailureKind.REJECTED, message=message, retry_after_s=1.0)
        else:
            outcome = Success(result=self._row(borrowed))
            self._borrowing.release(borrowed, now, out)
        out.reply(request_id, outcome)
