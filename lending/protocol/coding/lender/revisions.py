"""Runs the revisions that a project's owner asks for, without involving the requester's node.

    review/send-back ──an agent is free──► a run on a lease that this node grants itself ──► a new review
                                                └──it fails, or is lost too often──► the old review is open again

A revision runs on the requester's behalf: it counts against the requester's quota, and against the limits of the
original task. A pending revision is stored only as a flag on the review that was sent back. After a crash, the
revision restarts from that review.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.coding.lender.project.requests import ReceivedRequest, limits_for_revision
from lending.protocol.coding.lender.project.review import Review
from lending.protocol.costs.spending import NO_USAGE
from lending.protocol.lender.lending import Lending
from lending.protocol.lender.notices import RequestChanged
from lending.protocol.lender.roster import LentLease, run_name
from lending.protocol.lender.runs import Runs
from lending.protocol.lender.state import LenderState
from lending.protocol.messages.request_messages import RunCost
from lending.protocol.messages.task_messages import Lease, TaskOrder
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.outbox import Outbox
from wire.time import Instant, seconds

LOOK_AGAIN = seconds(1)  # the polling interval while a revision is waiting or running
MAX_ATTEMPTS = 5  # runs of one revision that may be lost, for example to a restart or an upstream error
NO_LEASE = bytes(16)


class Revisions(Service):
    """Starts, retries and stops revisions."""

    def __init__(self, context: Context, parts: LenderState, lending: Lending, runs: Runs) -> None:
        self._context = context
        self._lender = parts
        self._reviews = parts.reviews
        self._requests = parts.reviews.requests
        self._lending = lending
        self._runs = runs
        self._leases: list[LentLease] = []
        self.reasons: dict[bytes, str] = {}  # by review: why its revision has not started

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {RequestChanged: lambda notice, now, out: self._context.timers.set("revisions", now + 1, self._look)}

    def begin(self, now: Instant, out: Outbox) -> None:
        if self._reviews.being_revised():
            self._context.timers.set("revisions", now + LOOK_AGAIN, self._look)

    def _look(self, now: Instant, out: Outbox) -> None:
        for lent in self._leases:
            if lent.run is None and lent.lease.id in self._lender.roster.leases:
                self._lending.end(lent, "", now, out)
        self._leases = [lent for lent in self._leases if lent.run is not None]
        self.reasons = {}
        for review in self._reviews.being_revised():
            self._advance(review, now, out)
        if self._leases or self._reviews.being_revised():
            self._context.timers.set("revisions", now + LOOK_AGAIN, self._look)

    def _advance(self, review: Review, now: Instant, out: Outbox) -> None:
        if (request := self._requests.get(*review.draft.key)) is None:
            self._reviews.reopen(review, "the request is no longer stored", now, out)
            return
        last = request.revised.run
        if last is not None and self._runs.knows(run_name(request.borrower, last.run)):
            return
        if why := self._why_impossible(request, review):
            self._reviews.reopen(review, why, now, out)
        elif why := self._start(request, review, now, out):
            self.reasons[review.id] = why

    def _why_impossible(self, request: ReceivedRequest, review: Review) -> str:
        if review.draft.task in request.cancelled:
            return "the request was cancelled"
        if request.revoked:
            return f"{review.swarm} no longer reserves a budget for revisions"
        if request.revised.attempts >= MAX_ATTEMPTS:
            return f"{MAX_ATTEMPTS} attempts ended without a result: {request.revised.error or 'the agent stopped'}"
        if limits_for_revision(request, review.draft.task, review.terms).reached_by(NO_USAGE):
            return "the request has spent its budget"
        lender, draft = self._lender, review.draft
        return self._reviews.why_no_agent(review) or lender.entitlement.refusal(
            draft.borrower, draft.type, review.terms.budget_milli
        )

    def _start(self, request: ReceivedRequest, review: Review, now: Instant, out: Outbox) -> str:
        """Start an attempt at a revision. Return why it must wait instead, or "" if it has started."""
        lender, peer = self._lender, request.borrower
        pool, order = lender.roster.pools[review.draft.type], self._order(request, review)
        if (refusal := self._runs.refusals.revision_refusal(peer, order, pool, now)) is not None:
            if not refusal.lost:
                self._reviews.reopen(review, refusal.error, now, out)
            return refusal.error
        if lender.availability.draining:
            return "this node is draining"
        if lender.entitlement.room(peer) <= 0:
            return f"{review.swarm} has reached its limit on borrowed agents"
        if not (agents := lender.roster.free(pool.type, peer, request.id)):
            return f"no agent of type {pool.type} is free"
        agent, revised = agents[0], request.revised
        revised = replace(revised, attempts=revised.attempts + 1, run=RunCost(order.run), error="")
        self._requests.save(replace(request, revised=revised), now, out)
        agent.counter += 1
        lease = Lease(self._context.rng.bytes(16), agent.name, agent.epoch, agent.counter, 0, order.duration_s)
        self._leases.append(lent := self._lending.reserve(agent, lease, peer, now, out))
        self._runs.revise(lent, replace(order, lease=lease.id), now, out)
        return ""

    def _order(self, request: ReceivedRequest, review: Review) -> TaskOrder:
        """Build the task order for a revision.

        Unlike the original task, a revision cannot call the requester's node.
        """
        task, terms = review.draft.task, review.terms
        limits = limits_for_revision(request, task, terms)
        return TaskOrder(
            lease=NO_LEASE,
            run=f"{task[:40]}.r{len(request.revised.comments)}-{self._context.rng.bytes(8).hex()}",
            task=task,
            key=f"revision-{review.id.hex()}-{len(request.revised.comments)}",
            input=review.comment.encode(),
            duration_s=terms.duration_s,
            raw=True,
            conversation=request.id,
            max_tokens=limits.tokens,
            max_micro_usd=limits.micro_usd,
            choices=terms.choices,
            works_on=True,
        )
