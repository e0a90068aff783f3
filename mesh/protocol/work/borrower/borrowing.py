"""Borrowing: which agents this node has, of its own and of others, and how it comes by them.

This node's own agents are lent to it by the same messages as all others (`mesh.protocol.core.direct`), and go first.
Else two lenders that have a free agent are drawn, and the better of them is asked; one that is silent for 50 ms is
not the only one asked. While all agents of a type are busy, lenders that refused say so as soon as one is free.

A lease ends unless it is renewed. This side counts from when it sent the last renewal that was answered, and gives
the agent up 2 s before its owner does. Time in which this node slept does not count: it asks the lender first.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

import msgspec
from msgspec import Struct

from consensus.governance.actions import AllocateAgents, read_directive
from consensus.governance.proposals import ProposalId
from consensus.governance.standing import directive_table
from mesh.protocol.commands import Failure, FailureKind, Outcome, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.service import Inbound, OnCommand, Service
from mesh.protocol.effects import RecordKind, Reply
from mesh.protocol.messages import Bytes16, Natural
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.trace import TraceKind
from mesh.protocol.work.borrower.offers import ReceivedOffers, Want, unknown_swarm
from mesh.protocol.work.borrower.task import YEAR_S, task_of
from mesh.protocol.work.commands import ReleaseAgent, RequestAgents
from mesh.protocol.work.messages import (
    LEASE_TTL,
    AgentOffers,
    Lease,
    LeaseGrant,
    LeaseRefusal,
    LeaseRelease,
    LeaseRenew,
    LeaseRequest,
    LeaseState,
    Offer,
)
from mesh.protocol.work.senders import Sender, guarded
from mesh.protocol.work.transitions import Transitions
from wire import cbor
from wire.ids import PeerId, SwarmId
from wire.time import SECOND, Instant, seconds
from wire.types import MessageType

__all__ = ["LEASE_LOST", "BorrowedLease", "Borrowing", "HeldLease", "Want", "milli"]

RENEW_EVERY = seconds(10)
LEASE_LOST = LEASE_TTL * 99 // 100 - 2 * SECOND  # since the last renewal that was answered was sent
SILENT = seconds(0.05)
REQUEST_ENDS = seconds(5)
REUSE = seconds(60)  # so old may a lease be that gets another task: the task has its whole time but for that
LINGER = seconds(0.025)  # of a lease after its task, while tasks follow each other at least so closely
MAX_REQUESTS = 64  # without an answer: a lender may claim any number of free agents
TOLD_AT_MOST = 4  # lenders are told that we wait
SLEPT = RENEW_EVERY + seconds(3)  # without a renewal: this node stood still


class BorrowedState(StrEnum):
    """What an agent that this node has is doing."""

    IDLE = "IDLE"
    BUSY = "BUSY"
    ENDED = "ENDED"


LOANS = Transitions[BorrowedState](
    TraceKind.LEASE,
    {
        None: (BorrowedState.IDLE,),
        BorrowedState.IDLE: (BorrowedState.BUSY, BorrowedState.ENDED),
        BorrowedState.BUSY: (BorrowedState.IDLE, BorrowedState.ENDED),
    },
)


class HeldLease(Struct, frozen=True, array_like=True, kw_only=True):
    """A lease that `zenmesh request` got; the body of a LEASE record. With `ends_ms` 0 it is over."""

    lease: Lease
    lender: str
    type: str
    ends_ms: Natural
    decision: Bytes16 | None = None  # the queens gave it to this swarm


@dataclass(slots=True, eq=False)
class BorrowedLease:
    """An agent that this node has. `run`: what it works on."""

    lease: Lease
    lender: PeerId
    type: str
    granted: Instant
    renewed: Instant  # when the last renewal that was answered was sent
    asked: Instant  # when the last one was sent
    run: str = ""
    held: HeldLease | None = None  # it was asked for by name, and is kept when idle
    adopted: bool = False  # after a restart or a move: its terms are not known
    in_series: bool = False  # it was requested right after another task had ended
    state: BorrowedState | None = None
    ahead: list[str] = field(default_factory=list)  # runs that wait behind `run` at the lender
    returnable: set[str] = field(default_factory=set)  # runs that were ahead: the lender may give them back
    spent: bool = False  # it gets no more tasks

    @property
    def runs(self) -> list[str]:
        return [self.run, *self.ahead] if self.run else []

    def drop(self, run: str) -> None:
        self.returnable.discard(run)
        if run == self.run:
            self.run = self.ahead.pop(0) if self.ahead else ""
        else:
            self.ahead.remove(run)

    def step(self, state: BorrowedState, out: Outbox, **fields: str) -> None:
        self.state = LOANS.step(self.lease.id.hex(), self.state, state, out, side="borrower", **fields)


class User(Protocol):
    """Whoever has work for agents."""

    def may_begin(self, now: Instant, out: Outbox) -> None:
        """There may be free agents."""
        ...

    def granted(self, loan: BorrowedLease, want: Want, now: Instant, out: Outbox) -> None:
        """Here is an agent for `want`, or for whatever else fits; it is used or released at once."""
        ...

    def declined(self, want: Want, refusal: LeaseRefusal | None, now: Instant, out: Outbox) -> None:
        """One lender refused, or did not answer."""
        ...

    def lost(self, loan: BorrowedLease, why: str, now: Instant, out: Outbox) -> None:
        """The agent is gone, with the runs that it had."""
        ...

    def moved(self, loan: BorrowedLease, to: PeerId, now: Instant, out: Outbox) -> None:
        """The lender says that the run goes on at another node. `Borrowing.adopt` follows it there."""
        ...


@dataclass(slots=True)
class _Request:
    """An answer is awaited."""

    peer: PeerId
    want: Want
    sent: Instant
    order: _Order | None = None
    decision: ProposalId | None = None
    count: int = 1


@dataclass(slots=True)
class _Order:
    """`zenmesh request`, until it is answered."""

    request_id: int
    operation: RequestAgents
    asked: list[PeerId] = field(default_factory=list)
    got: list[BorrowedLease] = field(default_factory=list)
    refusals: list[str] = field(default_factory=list)

    @property
    def want(self) -> Want:
        wanted = self.operation
        return Want("", wanted.type, milli(wanted.budget), wanted.swarm)


class Borrowing(Service):
    """The agents that this node may have, and those that it has."""

    name = "borrowing"

    def __init__(
        self, context: Context, direct: Direct, own_problem: Callable[[str], str], offers: ReceivedOffers, user: User
    ) -> None:
        self._context = context
        self._direct = direct
        self._own_problem = own_problem  # of this node's agents of a type
        self._offers = offers
        self._user = user
        self._waits_at: dict[tuple[PeerId, str, str], int] = {}  # by type and conversation: the priority it was told
        self._woke: Instant | None = None
        self._requests: dict[bytes, _Request] = {}
        self._loans: dict[bytes, BorrowedLease] = {}
        self._spare: BorrowedLease | None = None  # it lingers for the next task
        self._series_until: Instant = 0
        self._followed = directive_table()  # what was decided when it was looked at last
        self._given: dict[ProposalId, tuple[AllocateAgents, int]] = {}  # to this swarm, and until when

    # tables

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {
            MessageType.AGENT_OFFERS: Heard(AgentOffers, self._on_offers),
            MessageType.LEASE_GRANT: Heard(LeaseGrant, self._on_grant),
            MessageType.LEASE_REFUSAL: Heard(LeaseRefusal, self._on_refusal),
            MessageType.LEASE_STATE: Heard(LeaseState, self._on_lease_state),
        }
        return self._direct.table(
            guarded(
                self._context,
                heard,
                {Sender.ASKED: self._was_asked, Sender.LEASE_LENDER: self._lends},
                {MessageType.LEASE_GRANT: self._give_back},
            )
        )

    def _was_asked(self, peer: PeerId, answer: LeaseGrant | LeaseRefusal) -> bool:
        return answer.correlation in self._requests and self._requests[answer.correlation].peer == peer

    def _lends(self, peer: PeerId, state: LeaseState) -> bool:
        return state.lease in self._loans and self._loans[state.lease].lender == peer

    def commands(self) -> Mapping[type, OnCommand]:
        return {
            RequestAgents: self._request_agents,
            ReleaseAgent: self._release_agent,
        }

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is not RecordKind.LEASE:
            return False
        held = cbor.decode_as(body, HeldLease)
        self._loans.pop(held.lease.id, None)
        if held.ends_ms:
            started = self._context.started
            loan = BorrowedLease(held.lease, PeerId(held.lender), held.type, started, started, started, held=held)
            self._loans[held.lease.id] = loan
        return True

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        held = (loan.held for loan in self._loans.values())
        return [(RecordKind.LEASE, cbor.encode_struct(one)) for one in held if one is not None]

    def begin(self, now: Instant, out: Outbox) -> None:
        for loan in list(self._loans.values()):
            loan.step(BorrowedState.IDLE, out)
            self._renew(loan, now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Whatever was on its way when the last link broke is asked about."""
        self._context.timers.cancel(("lender", link.peer))
        for loan in self.loans_of(link.peer):
            self._renew(loan, now, out)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Its agents cannot be had; those that work for us are given some time to come back."""
        peer = link.peer
        self._offers.unlinked(peer)
        self._forget_waits(peer)
        for correlation in [key for key, request in self._requests.items() if request.peer == peer]:
            self._give_up(correlation, "the link to it broke", now, out)
        if self.loans_of(peer):
            self._await_link(peer, now)

    def _await_link(self, peer: PeerId, now: Instant) -> None:
        """Give up what works for us at `peer`, unless there is a link to it soon."""

        def gone(then: Instant, out: Outbox) -> None:
            if self.just_woke(then):  # its network may not be up yet
                self._await_link(peer, then)
                return
            for loan in self.loans_of(peer):
                if loan.run and loan.lease.id in self._loans:
                    self._lose(loan, "its node cannot be reached", then, out)

        self._context.timers.set(("lender", peer), now + self._context.config.profile.contact_window, gone)

    def loans_of(self, peer: PeerId) -> list[BorrowedLease]:
        return [loan for loan in self._loans.values() if loan.lender == peer]

    # what there is

    def offers(self, want: Want) -> list[tuple[PeerId, Offer]]:
        """Pools that could do it, whether they are busy or not."""
        return self._offers.matching(want)

    def why_waiting(self, want: Want) -> str:
        """Why no agent can be had now, with the problem of an own agent if it has one."""
        own = self._own_problem(want.type) if self._context.me.peer in self._offers.candidates(want) else ""
        return "; ".join(filter(None, [self._offers.why_waiting(want), own]))

    def refusal(self, type_: str, swarm: str | None, now: Instant) -> Failure | None:
        """Say what is offered instead, if nobody offers agents of this type."""
        unknown = None if swarm is None else unknown_swarm(self._context, swarm)
        return unknown or self._offers.refusal(Want("", type_, swarm=swarm), now)

    def find_held(self, beginning: str) -> BorrowedLease | None:
        """The lease held by name whose id begins so."""
        held = [loan for loan in self._loans.values() if loan.held is not None]
        found = [loan for loan in held if loan.lease.id.hex().startswith(beginning)]
        return found[0] if len(found) == 1 else None

    def loan(self, lease: bytes | None) -> BorrowedLease | None:
        """An agent that this node has."""
        return None if lease is None else self._loans.get(lease)

    # for the user

    def idle(self, want: Want) -> BorrowedLease | None:
        """An agent that is held by name or lingers, fits, and does nothing."""
        held = (loan for loan in self._loans.values() if loan.held is not None and not loan.run)
        spare = [self._spare] if self._spare and not self._offers.has_better(want, self._spare.lender) else []
        return next((loan for loan in (*held, *spare) if self.fits(loan, want)), None)

    def fits(self, loan: BorrowedLease, want: Want, *, asked: bool = False) -> bool:
        """Return True if this agent may get the task. `asked`: the lender granted it for this task."""
        if loan.type != want.type or want.lease not in (None, loan.lease.id) or not self._direct.reaches(loan.lender):
            return False
        if not self._offers.allows(want, loan.lender, loan.lease.cost_milli):
            return False
        if asked or want.lease is not None:
            return True
        if want.conversation and (loan.held is None or want.avoid):
            return False  # only the answer to a request tells where a conversation has gone
        candidates = self._offers.candidates(want)
        if loan.lender not in candidates:
            offer = self._offers.of(loan.lender, loan.type)
            return loan.held is not None and not candidates and not (offer and offer.paused)
        others = any(offer.free for peer, offer in candidates.items() if peer != loan.lender)
        return loan.lender != want.avoid or not others

    def ask(self, want: Want, now: Instant, out: Outbox) -> bool:
        """Ask a lender that has a free agent; return False if none has. `User.granted` or `declined` follows."""
        self._release_spare(now, out)
        refused = (PeerId(want.keeper), want.type, want.conversation) in self._waits_at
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

    def wait(self, want: Want, now: Instant, out: Outbox) -> None:
        """No agent seems free. Ask some lenders all the same: they send offers as soon as one is."""
        lenders = [PeerId(want.keeper)] if want.keeper else list(self._offers.candidates(want))[:TOLD_AT_MOST]
        for peer in filter(self._direct.reaches, lenders if want.lease is None else ()):
            if self._tell_priority(peer, want):
                self._request_one(peer, want, now, out)

    def _tell_priority(self, peer: PeerId, want: Want) -> bool:
        """Note that the lender knows that we wait. Return True if that is news, or more urgent than before."""
        told = self._waits_at.get((peer, want.type, want.conversation), -1)
        self._waits_at[peer, want.type, want.conversation] = max(told, want.priority)
        return want.priority > told

    def _forget_waits(self, peer: PeerId) -> None:
        self._waits_at = {row: priority for row, priority in self._waits_at.items() if row[0] != peer}

    def look_again(self) -> None:
        """Forget who knows that we wait: a message may have been lost."""
        self._waits_at.clear()

    def asked_for(self) -> set[str]:
        """The names of the wants whose request has no answer yet."""
        return {request.want.name for request in self._requests.values()}

    def start(self, loan: BorrowedLease, run: str, out: Outbox) -> None:
        """The agent gets a run, after those that it has."""
        if loan.run:
            loan.ahead.append(run)
            loan.returnable.add(run)
            return
        loan.run = run
        self._unspare(loan)
        loan.step(BorrowedState.BUSY, out, task=task_of(run))

    def adopt(self, lease: bytes, lender: PeerId, type_: str, run: str, now: Instant, out: Outbox) -> None:
        """Ask `lender` about a run that should be there: after a restart, a broken link or a move."""
        loan = self._loans.get(lease)
        if loan is None:
            unknown = Lease(id=lease, agent="-", epoch=0, counter=0, cost_milli=0, duration_s=1)
            loan = self._loans[lease] = BorrowedLease(unknown, lender, type_, now, now, now)
            loan.step(BorrowedState.IDLE, out)
        if run not in loan.runs:
            self.start(loan, run, out)
        if loan.ahead and loan.lender != lender:  # a lease moves with one run, or its id was used again
            loan.drop(run)
            self._lose(loan, "its lease belongs to another task", now, out)
            self.adopt(lease, lender, type_, run, now, out)
            return
        if loan.lender != lender:
            self._relocate(loan, lender, now, out)
        loan.adopted, loan.renewed = True, now
        self._renew(loan, now, out, only=run)

    def _relocate(self, loan: BorrowedLease, lender: PeerId, now: Instant, out: Outbox) -> None:
        loan.lender = lender
        if (offer := self._offers.of(lender, loan.type)) is not None:
            loan.lease = msgspec.structs.replace(loan.lease, cost_milli=offer.cost_milli)
        if loan.held is not None:
            loan.held = msgspec.structs.replace(loan.held, lease=loan.lease, lender=lender)
            out.persist(RecordKind.LEASE, cbor.encode_struct(loan.held))
        if not self._direct.reaches(lender):
            self._await_link(lender, now)

    def done(self, loan: BorrowedLease, reuse: bool, now: Instant, out: Outbox, run: str = "") -> bool:
        """A run has ended, by default the oldest. Return True if the agent may have another without a new request."""
        loan.drop(run or loan.run)
        if not loan.run:
            loan.step(BorrowedState.IDLE, out)
        loan.spent |= not reuse or loan.adopted or now - loan.granted > REUSE
        return loan.held is not None or not loan.spent

    def linger(self, loan: BorrowedLease, now: Instant, out: Outbox) -> None:
        """Give back an agent that has done the last task. In a series, first wait a moment for the next one."""
        self._release_spare(now, out)
        self._series_until = now + LINGER
        if loan.in_series:
            self._spare = loan
            self._context.timers.set("spare lease", now + LINGER, self._release_spare)
        else:
            self.release(loan, now, out)

    def _release_spare(self, now: Instant, out: Outbox) -> None:
        if self._spare is not None:
            self.release(self._spare, now, out)

    def _unspare(self, loan: BorrowedLease) -> None:
        if self._spare is loan:
            self._spare = None
            self._context.timers.cancel("spare lease")

    def release(self, loan: BorrowedLease, now: Instant, out: Outbox, others_wait: bool = False) -> None:
        """Give an agent back. If others wait for it, its owner says when it is free for us."""
        self._forget(loan, "released", out)
        self._direct.send(loan.lender, MessageType.LEASE_RELEASE, LeaseRelease(lease=loan.lease.id), now, out)
        if not others_wait:
            self._offers.adjust(loan.lender, loan.type, 1)

    # finding one

    def _on_offers(self, peer: PeerId, message: AgentOffers, now: Instant, out: Outbox) -> None:
        self._offers.update(peer, message.offers)
        self._forget_waits(peer)
        self.chain_grew(now, out)
        self._user.may_begin(now, out)

    def _request_one(self, peer: PeerId, want: Want, now: Instant, out: Outbox) -> bytes:
        offer = self._offers.of(peer, want.type)
        duration_s = YEAR_S if offer is None else max(1, min(YEAR_S, offer.max_duration_s))
        return self._request(_Request(peer, want, now), 1, duration_s, now, out)

    def _request(self, request: _Request, count: int, duration_s: int, now: Instant, out: Outbox) -> bytes:
        correlation, want = self._context.rng.bytes(16), request.want
        self._requests[correlation], request.count = request, count
        self._offers.adjust(request.peer, want.type, -count)
        message = LeaseRequest(
            correlation=correlation,
            type=want.type,
            count=count,
            duration_s=duration_s,
            budget_milli=want.budget_milli,
            decision=request.decision,
            priority=want.priority,
            conversation=want.conversation,
        )
        self._direct.send(request.peer, MessageType.LEASE_REQUEST, message, now, out)

        def unanswered(then: Instant, outbox: Outbox) -> None:
            self._give_up(correlation, "it did not answer", then, outbox)

        self._context.timers.set(("request", correlation), now + REQUEST_ENDS, unanswered)
        return correlation

    def _answered(self, correlation: bytes) -> _Request:
        self._context.timers.cancel(("request", correlation))
        self._context.timers.cancel(("silent", correlation))
        return self._requests.pop(correlation)

    def _give_up(self, correlation: bytes, why: str, now: Instant, out: Outbox) -> None:
        self._declined(self._answered(correlation), why, None, now, out)

    def _on_refusal(self, peer: PeerId, refusal: LeaseRefusal, now: Instant, out: Outbox) -> None:
        request = self._answered(refusal.correlation)
        self._tell_priority(peer, request.want)
        if not (refusal.moved_to or refusal.gone) or not request.want.conversation:
            self._offers.refused(peer, request.want.type, "" if refusal.busy else refusal.reason)
        self._declined(request, refusal.reason, refusal, now, out)

    def _declined(self, request: _Request, why: str, refusal: LeaseRefusal | None, now: Instant, out: Outbox) -> None:
        if request.decision is not None:
            return  # it is asked for again when the lender has a free agent
        if request.order is None:
            self._user.declined(request.want, refusal, now, out)
        else:
            request.order.refusals.append(f"{self._context.name_of_peer(request.peer)}: {why}")
            self._go_on_asking(request.order, now, out)

    def _on_grant(self, peer: PeerId, grant: LeaseGrant, now: Instant, out: Outbox) -> None:
        request = self._answered(grant.correlation)
        if request.want.conversation:  # its next turn may ask at once
            self._waits_at.pop((peer, request.want.type, request.want.conversation), None)
        for lease in grant.leases[: request.count]:
            if lease.id in self._loans:
                continue
            loan = self._loans[lease.id] = BorrowedLease(
                lease, peer, request.want.type, request.sent, request.sent, now
            )
            loan.in_series = request.sent < self._series_until
            loan.step(BorrowedState.IDLE, out, swarm=self._context.name_of_peer(peer), agent=lease.agent)
            self._plan_renewal(loan, now)
            if request.decision is not None:
                self._hold(loan, now, out, request.decision)
            elif request.order is None:
                self._user.granted(loan, request.want, now, out)
            else:
                self._hold(loan, now, out)
                request.order.got.append(loan)
        if request.order is not None:
            self._go_on_asking(request.order, now, out)
        elif request.decision is not None or len(self._requests) >= MAX_REQUESTS - 1:
            self._user.may_begin(now, out)

    def _give_back(self, peer: PeerId, grant: LeaseGrant, now: Instant, out: Outbox) -> None:
        """The request was given up, or its answer was repeated."""
        for lease in grant.leases:
            if lease.id not in self._loans:
                self._direct.send(peer, MessageType.LEASE_RELEASE, LeaseRelease(lease=lease.id), now, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """The queens may have given agents to this swarm: ask their owner for what is missing."""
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
        for proposal, (details, ends_ms) in self._given.items():
            lender = context.chain.member(SwarmId(bytes.fromhex(details.lender)))
            left_ms = ends_ms - context.chain_ms(now)
            held = sum(1 for loan in self._loans.values() if loan.held and loan.held.decision == proposal)
            asked = any(request.decision == proposal for request in self._requests.values())
            offered = lender is not None and self._offers.of(lender.peer, details.agent_type) is not None
            if lender is not None and offered and left_ms >= 1000 and held < details.count and not asked:
                request = _Request(lender.peer, Want("", details.agent_type), now, decision=proposal)
                self._request(request, details.count - held, left_ms // 1000, now, out)

    # keeping it

    def just_woke(self, now: Instant) -> bool:
        """Return True for the time of a lease after this node stood still. An overdue renewal shows that it did."""
        if any(now - loan.asked > SLEPT for loan in self._loans.values()):
            self._woke = now
            for loan in self._loans.values():
                loan.renewed = loan.asked = now
        return self._woke is not None and now - self._woke < LEASE_LOST

    def _plan_renewal(self, loan: BorrowedLease, now: Instant) -> None:
        at = max(now + 1, min(now + RENEW_EVERY, loan.renewed + LEASE_LOST))
        self._context.timers.set(("renew", loan.lease.id), at, lambda then, out: self._renew(loan, then, out))

    def _renew(self, loan: BorrowedLease, now: Instant, out: Outbox, only: str = "") -> None:
        """Ask for more time, and about each run; or see that there is none."""
        if loan.lease.id not in self._loans:
            return
        if not self.just_woke(now) and now - loan.renewed >= LEASE_LOST:
            self._lose(loan, "its node was silent for too long", now, out)
            return
        loan.asked = now
        for run in [only] if only else [loan.run, *loan.ahead]:
            self._direct.send(loan.lender, MessageType.LEASE_RENEW, LeaseRenew(loan.lease.id, run), now, out)
        self._plan_renewal(loan, now)

    def _on_lease_state(self, peer: PeerId, state: LeaseState, now: Instant, out: Outbox) -> None:
        loan = self._loans[state.lease]
        if state.moved_to not in ("", peer) and not state.alive and loan.run:
            if not loan.ahead:  # else TASK_MOVED says which run it is
                self._user.moved(loan, PeerId(state.moved_to), now, out)
        elif state.alive:
            loan.renewed = max(loan.renewed, loan.asked)
        else:
            self._lose(loan, state.reason, now, out)
            self.chain_grew(now, out)  # it may have been one that the queens decided on

    def _lose(self, loan: BorrowedLease, why: str, now: Instant, out: Outbox) -> None:
        run = loan.run
        self._forget(loan, why, out)
        if run:
            self._user.lost(loan, why, now, out)

    def _forget(self, loan: BorrowedLease, why: str, out: Outbox) -> None:
        loan.step(BorrowedState.ENDED, out, why=why)
        self._loans.pop(loan.lease.id, None)
        self._unspare(loan)
        self._context.timers.cancel(("renew", loan.lease.id))
        if loan.held is not None:
            out.persist(RecordKind.LEASE, cbor.encode_struct(msgspec.structs.replace(loan.held, ends_ms=0)))
            loan.held = None

    def _hold(self, loan: BorrowedLease, now: Instant, out: Outbox, decision: ProposalId | None = None) -> None:
        """Keep an agent that somebody asked for, beyond a restart of this node."""
        ends_ms = self._context.wall_ms(now) + loan.lease.duration_s * 1000
        loan.held = HeldLease(
            lease=loan.lease, lender=loan.lender, type=loan.type, ends_ms=ends_ms, decision=decision
        )
        out.persist(RecordKind.LEASE, cbor.encode_struct(loan.held))

    # commands

    def held(self) -> list[dict[str, object]]:
        """The leases that are held by name, for people."""
        return [self._row(loan) for loan in self._loans.values() if loan.held is not None]

    def offered(self) -> list[tuple[PeerId, Offer]]:
        """The pools of other nodes that this node may borrow from."""
        return [(peer, offer) for peer, offer in self._offers if peer != self._context.me.peer]

    def _row(self, loan: BorrowedLease) -> dict[str, object]:
        return {
            "lease": loan.lease.id.hex(),
            "type": loan.type,
            "swarm": self._context.name_of_peer(loan.lender),
            "agent": loan.lease.agent,
            "task": task_of(loan.run) or None,
            "cost": loan.lease.cost_milli / 1000,
            "ends_ms": None if loan.held is None else loan.held.ends_ms,
        }

    def _request_agents(self, request_id: int, operation: RequestAgents, now: Instant, out: Outbox) -> None:
        refusal = self.refusal(operation.type, operation.swarm, now)
        if refusal is not None:
            out.add(Reply(request_id=request_id, outcome=refusal))
        else:
            self._release_spare(now, out)
            self._go_on_asking(_Order(request_id, operation), now, out)

    def _go_on_asking(self, order: _Order, now: Instant, out: Outbox) -> None:
        """Ask the next lender for what is missing; at the end, say what there is."""
        wanted, missing = order.operation, order.operation.count - len(order.got)
        others = [(peer, offer) for peer, offer in self.offers(order.want) if peer not in order.asked]
        if missing > 0 and others:
            me = self._context.me.peer
            peer, _ = min(
                others, key=lambda one: (one[0] != me, -one[1].free, self._offers.terms(one[0], wanted.type))
            )
            order.asked.append(peer)
            self._request(_Request(peer, order.want, now, order), missing, wanted.duration_s, now, out)
            return
        outcome: Outcome = Success(result={"leases": [self._row(loan) for loan in order.got]})
        if not order.got:
            why = "; ".join(order.refusals) or self.why_waiting(order.want)
            message = f"no agent of type {wanted.type} could be had: {why}"
            outcome = Failure(kind=FailureKind.REJECTED, message=message, retry_after_s=1.0)
        out.add(Reply(request_id=order.request_id, outcome=outcome))
        self._user.may_begin(now, out)

    def _release_agent(self, request_id: int, operation: ReleaseAgent, now: Instant, out: Outbox) -> None:
        loan = self.find_held(operation.lease)
        outcome: Outcome
        if loan is None:
            message = f"no lease {operation.lease} is held here: see `zenmesh leases`"
            outcome = Failure(kind=FailureKind.USAGE, message=message)
        elif loan.run:
            task = loan.run[:8]
            message = f"task {task} runs on it: wait for it, or `zenmesh task cancel {task}`"
            outcome = Failure(kind=FailureKind.REJECTED, message=message, retry_after_s=1.0)
        else:
            outcome = Success(result=self._row(loan))
            self.release(loan, now, out)
        out.add(Reply(request_id=request_id, outcome=outcome))


def milli(cost: float | None) -> int | None:
    """A cost as it travels."""
    return None if cost is None else round(cost * 1000)
