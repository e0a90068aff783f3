"""Borrowing: which agents this node has, of its own and of others, and how it comes by them.

This node's own agents are lent to it by the same messages as all others (`mesh.protocol.core.direct`), and go first.
Else two lenders that have a free agent are drawn, and the better of them is asked; one that is silent for 50 ms is
not the only one asked. While all agents of a type are busy, lenders that refused say so as soon as one is free.

A lease ends unless it is renewed. This side counts from when it sent what was answered, and gives the agent up 2 s
before its owner does (`mesh.protocol.work.lending`).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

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
from mesh.protocol.work.commands import GetAgents, GetLeases, ReleaseAgent, RequestAgents
from mesh.protocol.work.lending import LEASE_TTL, Lending
from mesh.protocol.work.messages import (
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
from wire import cbor
from wire.ids import PeerId, SwarmId
from wire.time import SECOND, Instant, seconds
from wire.types import MessageType

RENEW_EVERY = seconds(10)
LEASE_LOST = LEASE_TTL * 99 // 100 - 2 * SECOND  # since the last renewal that was answered was sent
SILENT = seconds(0.05)
REQUEST_ENDS = seconds(5)
REUSE = seconds(60)  # so old may a lease be that gets another task: the task has its whole time but for that
TOLD_AT_MOST = 4  # lenders are told that we wait


class Want(NamedTuple):
    """An agent that is wanted. `name` is for whoever wants it."""

    name: str
    type: str
    budget_milli: int | None = None
    swarm: str | None = None  # by name; None: whichever
    lease: bytes | None = None  # this one and no other
    avoid: str = ""  # a lender that failed, if there is another one


class HeldLease(Struct, frozen=True, array_like=True, kw_only=True):
    """A lease that `zenmesh request` got; the body of a LEASE record. With `ends_ms` 0 it is over."""

    lease: Lease
    lender: str
    type: str
    ends_ms: Natural
    decision: Bytes16 | None = None  # the queens gave it to this swarm


@dataclass(slots=True, eq=False)
class Loan:
    """An agent that this node has. `run`: what it works on."""

    lease: Lease
    lender: PeerId
    type: str
    granted: Instant
    renewed: Instant  # when the last renewal that was answered was sent
    asked: Instant = 0  # when the last one was sent
    run: str = ""
    held: HeldLease | None = None  # it was asked for by name, and is kept when idle


class User(Protocol):
    """Whoever has work for agents."""

    def may_begin(self, now: Instant, out: Outbox) -> None:
        """There may be free agents."""
        ...

    def granted(self, loan: Loan, want: Want, now: Instant, out: Outbox) -> None:
        """Here is an agent for `want`, or for whatever else fits; it is used or released at once."""
        ...

    def declined(self, want: Want, now: Instant, out: Outbox) -> None:
        """One lender did not give it."""
        ...

    def lost(self, loan: Loan, why: str, now: Instant, out: Outbox) -> None:
        """The agent is gone, with the run that it had."""
        ...

    def moved(self, loan: Loan, now: Instant, out: Outbox) -> None:
        """The agent goes on with its run at another node."""
        ...


@dataclass(slots=True)
class _Request:
    """An answer is awaited."""

    peer: PeerId
    want: Want
    sent: Instant
    order: _Order | None = None
    decision: ProposalId | None = None


@dataclass(slots=True)
class _Order:
    """`zenmesh request`, until it is answered."""

    request_id: int
    operation: RequestAgents
    asked: list[PeerId] = field(default_factory=list)
    got: list[Loan] = field(default_factory=list)
    refusals: list[str] = field(default_factory=list)

    @property
    def want(self) -> Want:
        wanted = self.operation
        return Want("", wanted.type, milli(wanted.budget), wanted.swarm)


class Borrowing(Service):
    """The agents that this node may have, and those that it has."""

    name = "borrowing"

    def __init__(self, context: Context, direct: Direct, lending: Lending) -> None:
        self._context = context
        self._direct = direct
        self._lending = lending
        self.user: User
        self._offers: dict[PeerId, dict[str, Offer]] = {}
        self._away: dict[PeerId, frozenset[str]] = {}  # types that lenders offered until their links broke
        self._waits_at: set[tuple[PeerId, str]] = set()  # lenders that know that we wait for this type
        self._denied: dict[tuple[PeerId, str], str] = {}  # why a lender with free agents gives us none of this type
        self._requests: dict[bytes, _Request] = {}
        self._loans: dict[bytes, Loan] = {}
        self._followed = directive_table()  # what was decided when it was looked at last
        self._given: dict[ProposalId, tuple[AllocateAgents, int]] = {}  # to this swarm, and until when

    # tables

    def messages(self) -> Mapping[MessageType, Inbound]:
        return self._direct.table(
            {
                MessageType.AGENT_OFFERS: Heard(AgentOffers, self._on_offers),
                MessageType.LEASE_GRANT: Heard(LeaseGrant, self._on_grant),
                MessageType.LEASE_REFUSAL: Heard(LeaseRefusal, self._on_refusal),
                MessageType.LEASE_STATE: Heard(LeaseState, self._on_lease_state),
            }
        )

    def commands(self) -> Mapping[type, OnCommand]:
        return {
            GetAgents: self._show_agents,
            GetLeases: self._show_leases,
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
            loan = Loan(held.lease, PeerId(held.lender), held.type, started, started, held=held)
            self._loans[held.lease.id] = loan
        return True

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        held = (loan.held for loan in self._loans.values())
        return [(RecordKind.LEASE, cbor.encode_struct(one)) for one in held if one is not None]

    def begin(self, now: Instant, out: Outbox) -> None:
        for loan in list(self._loans.values()):
            self._renew(loan, now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Whatever was on its way when the last link broke is asked about."""
        self._context.timers.cancel(("lender", link.peer))
        for loan in self._loans_of(link.peer):
            self._renew(loan, now, out)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Its agents cannot be had; those that work for us are given some time to come back."""
        peer = link.peer
        if peer in self._offers:
            self._away[peer] = frozenset(self._offers.pop(peer))
        self._waits_at = {row for row in self._waits_at if row[0] != peer}
        for correlation in [key for key, request in self._requests.items() if request.peer == peer]:
            self._give_up(correlation, "the link to it broke", now, out)
        if self._loans_of(peer):
            self._await_link(peer, now)

    def _await_link(self, peer: PeerId, now: Instant) -> None:
        """Give up what works for us at `peer`, unless there is a link to it soon."""

        def gone(then: Instant, out: Outbox) -> None:
            for loan in self._loans_of(peer):
                if loan.run:
                    self._lose(loan, "its node cannot be reached", then, out)

        self._context.timers.set(("lender", peer), now + self._context.config.profile.contact_window, gone)

    def _loans_of(self, peer: PeerId) -> list[Loan]:
        return [loan for loan in self._loans.values() if loan.lender == peer]

    # what there is

    def offers(self, want: Want) -> list[tuple[PeerId, Offer]]:
        """Pools that could do it, whether they are busy or not."""
        return [
            (peer, offers[want.type])
            for peer, offers in self._offers.items()
            if want.type in offers
            and want.swarm in (None, self._context.name_of_peer(peer))
            and (want.budget_milli is None or offers[want.type].cost_milli <= want.budget_milli)
        ]

    def why_waiting(self, want: Want) -> str:
        """A sentence on why nobody has an agent for it now."""
        if want.lease is not None:
            return "its lease is busy"
        offers = self.offers(want)
        total = sum(offer.total for _, offer in offers)
        if denied := [
            f"{self._context.name_of_peer(peer)}: {self._denied[peer, want.type]}"
            for peer, _ in offers
            if (peer, want.type) in self._denied
        ]:
            return f"no agent of type {want.type} can be had now: {'; '.join(denied[:TOLD_AT_MOST])}"
        if offers and not total:
            names = ", ".join(sorted(self._context.name_of_peer(peer) for peer, _ in offers))
            return f"whoever has agents of type {want.type} drains, and takes no new work: {names}"
        if total:
            why = f"no agent of type {want.type} is free: each is busy, or has not started (in all: {total})"
            own = [row for row in self._lending.rows() if row["type"] == want.type and row["problem"]]
            return "; ".join([why, *(f"{row['agent']}: {row['problem']}" for row in own[:1])])
        if away := self._away_with(want.type, want.swarm):
            return f"who has agents of type {want.type} cannot be reached now: {', '.join(away)}"
        if dear := self.offers(want._replace(budget_milli=None)):
            cheapest = min(offer.cost_milli for _, offer in dear) / 1000
            return f"the agents of type {want.type} cost more than its budget: from {cheapest:g} an hour"
        who = "nobody in reach offers" if want.swarm is None else f"{want.swarm} offers no"
        return f"{who} agents of type {want.type}"

    def _away_with(self, type_: str, swarm: str | None) -> list[str]:
        """Swarms that offered agents of a type, and may do so again."""
        away = [
            self._context.name_of_peer(peer)
            for peer, types in self._away.items()
            if type_ in types and not self._direct.reaches(peer) and self._context.swarm_of(peer) is not None
        ]
        return sorted(name for name in away if swarm in (None, name))

    def refusal(self, type_: str, swarm: str | None, now: Instant) -> Failure | None:
        """Says what is offered instead, where nobody offers agents of a type. A node that has just started cannot
        know, and refuses nothing; a lender that restarts will come back."""
        members = {member.name: member.peer for member in self._context.chain.members()}
        if swarm is not None and swarm not in members:
            message = f"no member of the federation is called {swarm!r}; there are: {', '.join(sorted(members))}"
            return Failure(kind=FailureKind.USAGE, message=message)
        theirs = [
            offers for peer, offers in self._offers.items() if swarm in (None, self._context.name_of_peer(peer))
        ]
        offered = {type_ for offers in theirs for type_ in offers}
        fresh = now - self._context.started < self._context.config.profile.contact_window
        if type_ in offered or (fresh and self._context.population() > 1) or self._away_with(type_, swarm):
            return None
        who = "nobody offers" if swarm is None else f"{swarm} offers no"
        there = f"there are: {', '.join(sorted(offered))}" if offered else "no agents are offered at all"
        if swarm is not None and not self._direct.reaches(members[swarm]):
            there = "its node cannot be reached now"
        message = f"{who} agents of type {type_!r} to this swarm; {there}"
        return Failure(kind=FailureKind.REJECTED, message=message)

    def find_held(self, beginning: str) -> Loan | None:
        """The lease held by name whose id begins so."""
        held = [loan for loan in self._loans.values() if loan.held is not None]
        found = [loan for loan in held if loan.lease.id.hex().startswith(beginning)]
        return found[0] if len(found) == 1 else None

    def loan(self, lease: bytes | None) -> Loan | None:
        """An agent that this node has."""
        return None if lease is None else self._loans.get(lease)

    # for whoever has work

    def idle(self, want: Want) -> Loan | None:
        """An agent that is held by name, fits, and does nothing."""
        for loan in self._loans.values():
            fits = loan.held is not None and not loan.run and loan.type == want.type
            if (
                fits
                and want.lease in (None, loan.lease.id)
                and want.swarm in (None, self._context.name_of_peer(loan.lender))
            ):
                return loan
        return None

    def ask(self, want: Want, now: Instant, out: Outbox) -> bool:
        """Ask a lender that has a free agent; False when none has. `User.granted` or `declined` follows."""
        peer = None if want.lease is not None else self._choose(want, ())
        if peer is None:
            return False
        correlation = self._request(_Request(peer, want, now), 1, self._longest(peer, want), now, out)

        def silent(then: Instant, outbox: Outbox) -> None:
            second = self._choose(want, (peer,)) if correlation in self._requests else None
            if second is not None:
                self._request(_Request(second, want, then), 1, self._longest(second, want), then, outbox)

        if peer != self._context.me.peer:
            self._context.timers.set(("silent", correlation), now + SILENT, silent)
        return True

    def has_others(self, want: Want) -> bool:
        """Whether somebody else than who is to be avoided has a free agent."""
        return any(offer.free > 0 and peer != want.avoid for peer, offer in self.offers(want))

    def wait(self, want: Want, now: Instant, out: Outbox) -> None:
        """Nobody has a free agent, as far as we know: let lenders know that we wait, who say so when one is free."""
        for peer, _ in self.offers(want)[:TOLD_AT_MOST]:
            if (peer, want.type) not in self._waits_at:
                self._waits_at.add((peer, want.type))
                self._request(_Request(peer, want, now), 1, self._longest(peer, want), now, out)

    def look_again(self) -> None:
        """Forget who knows that we wait: a message may have been lost."""
        self._waits_at.clear()

    def asks_for(self, name: str) -> bool:
        """Whether an answer is awaited for the want of this name."""
        return any(request.want.name == name for request in self._requests.values())

    def adopt(self, lease: bytes, lender: str, type_: str, run: str, now: Instant, out: Outbox) -> None:
        """A run of this node that has begun before its last start: its lender is asked about it."""
        loan = self._loans.get(lease)
        if loan is None:
            unknown = Lease(id=lease, agent="-", epoch=0, counter=0, cost_milli=0, duration_s=1)
            loan = self._loans[lease] = Loan(unknown, PeerId(lender), type_, now, now)
        loan.run = run
        self._renew(loan, now, out)

    def done(self, loan: Loan, others_wait: bool, now: Instant) -> bool:
        """The agent has done its run. Whether it may have another one, without being asked for."""
        loan.run = ""
        return loan.held is not None or (not others_wait and now - loan.granted <= REUSE)

    def release(self, loan: Loan, now: Instant, out: Outbox, others_wait: bool = False) -> None:
        """Give an agent back. Where others wait for it, its owner says when it is free for us."""
        self._forget(loan, out)
        self._direct.send(loan.lender, MessageType.LEASE_RELEASE, LeaseRelease(lease=loan.lease.id), now, out)
        if not others_wait:
            self._reserve(loan.lender, loan.type, 1)

    # finding one

    def _on_offers(self, peer: PeerId, message: AgentOffers, now: Instant, out: Outbox) -> None:
        self._offers[peer] = {offer.type: offer for offer in message.offers}
        self._denied = {row: why for row, why in self._denied.items() if row[0] != peer}
        self._waits_at = {row for row in self._waits_at if row[0] != peer}
        self.chain_grew(now, out)
        self.user.may_begin(now, out)

    def _choose(self, want: Want, without: Iterable[PeerId]) -> PeerId | None:
        """This node, if it has a free agent; else the better of two others that have one."""
        found = [peer for peer, offer in self.offers(want) if offer.free > 0 and peer not in without]
        if len(found) > 1 and want.avoid in found:
            found.remove(PeerId(want.avoid))
        if self._context.me.peer in found or not found:
            return self._context.me.peer if found else None
        two = self._context.rng.sample(found, min(2, len(found)))
        return min(two, key=lambda peer: self._terms(peer, want.type))

    def _terms(self, peer: PeerId, type_: str) -> tuple[int, int, int]:
        """Cheap before idle before near."""
        offer, link = self._offers[peer][type_], self._context.links.get(peer)
        busy = 1000 - 1000 * offer.free // max(1, offer.total)
        return offer.cost_milli, busy, 0 if link is None else link.rtt or 0

    def _longest(self, peer: PeerId, want: Want) -> int:
        return max(1, self._offers[peer][want.type].max_duration_s)

    def _request(self, request: _Request, count: int, duration_s: int, now: Instant, out: Outbox) -> bytes:
        correlation, want = self._context.rng.bytes(16), request.want
        self._requests[correlation] = request
        self._reserve(request.peer, want.type, -count)
        message = LeaseRequest(
            correlation=correlation,
            type=want.type,
            count=count,
            duration_s=duration_s,
            budget_milli=want.budget_milli,
            decision=request.decision,
        )
        self._direct.send(request.peer, MessageType.LEASE_REQUEST, message, now, out)

        def unanswered(then: Instant, outbox: Outbox) -> None:
            self._give_up(correlation, "it did not answer", then, outbox)

        self._context.timers.set(("request", correlation), now + REQUEST_ENDS, unanswered)
        return correlation

    def _reserve(self, peer: PeerId, type_: str, change: int) -> None:
        """Count agents of `peer` as taken, or as free again, until it tells anew."""
        offer = self._offers.get(peer, {}).get(type_)
        if offer is not None:
            free = max(0, min(offer.total, offer.free + change))
            self._offers[peer][type_] = msgspec.structs.replace(offer, free=free)

    def _answered(self, peer: PeerId, correlation: bytes) -> _Request | None:
        """The request that an answer is for, which is settled by it."""
        request = self._requests.get(correlation)
        if request is None or request.peer != peer:
            return None
        del self._requests[correlation]
        self._context.timers.cancel(("request", correlation))
        self._context.timers.cancel(("silent", correlation))
        return request

    def _give_up(self, correlation: bytes, why: str, now: Instant, out: Outbox) -> None:
        request = self._requests.get(correlation)
        if request is not None:
            self._answered(request.peer, correlation)
            self._declined(request, why, now, out)

    def _on_refusal(self, peer: PeerId, refusal: LeaseRefusal, now: Instant, out: Outbox) -> None:
        request = self._answered(peer, refusal.correlation)
        if request is not None:
            self._reserve(peer, request.want.type, -1_000_000)
            self._waits_at.add((peer, request.want.type))
            if not refusal.busy:
                self._denied[peer, request.want.type] = refusal.reason
            self._declined(request, refusal.reason, now, out)

    def _declined(self, request: _Request, why: str, now: Instant, out: Outbox) -> None:
        why = f"{self._context.name_of_peer(request.peer)}: {why}"
        if request.decision is not None:
            return  # it is asked for again when the lender has a free agent
        if request.order is None:
            self.user.declined(request.want, now, out)
        else:
            request.order.refusals.append(why)
            self._go_on_asking(request.order, now, out)

    def _on_grant(self, peer: PeerId, grant: LeaseGrant, now: Instant, out: Outbox) -> None:
        request = self._answered(peer, grant.correlation)
        for lease in grant.leases:
            if lease.id in self._loans:
                continue  # the answer was repeated
            if request is None:  # it was given up, and the answer comes too late
                self._direct.send(peer, MessageType.LEASE_RELEASE, LeaseRelease(lease=lease.id), now, out)
                continue
            loan = self._loans[lease.id] = Loan(lease, peer, request.want.type, request.sent, request.sent)
            self._plan_renewal(loan, now)
            if request.decision is not None:
                self._hold(loan, now, out, request.decision)
            elif request.order is None:
                self.user.granted(loan, request.want, now, out)
            else:
                self._hold(loan, now, out)
                request.order.got.append(loan)
        if request is not None and request.order is not None:
            self._go_on_asking(request.order, now, out)
        elif request is not None and request.decision is not None:
            self.user.may_begin(now, out)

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
            offered = lender is not None and details.agent_type in self._offers.get(lender.peer, {})
            if lender is not None and offered and left_ms >= 1000 and held < details.count and not asked:
                request = _Request(lender.peer, Want("", details.agent_type), now, decision=proposal)
                self._request(request, details.count - held, left_ms // 1000, now, out)

    # keeping it

    def _plan_renewal(self, loan: Loan, now: Instant) -> None:
        at = max(now + 1, min(now + RENEW_EVERY, loan.renewed + LEASE_LOST))
        self._context.timers.set(("renew", loan.lease.id), at, lambda then, out: self._renew(loan, then, out))

    def _renew(self, loan: Loan, now: Instant, out: Outbox) -> None:
        """Ask for more time; or see that there is none."""
        if loan.lease.id not in self._loans:
            return
        if now - loan.renewed >= LEASE_LOST:
            self._lose(loan, "its node was silent for too long", now, out)
            return
        loan.asked = now
        renewal = LeaseRenew(lease=loan.lease.id, run=loan.run)
        self._direct.send(loan.lender, MessageType.LEASE_RENEW, renewal, now, out)
        self._plan_renewal(loan, now)

    def _on_lease_state(self, peer: PeerId, state: LeaseState, now: Instant, out: Outbox) -> None:
        loan = self._loans.get(state.lease)
        if loan is None or loan.lender != peer:
            return
        if state.moved_to and not state.alive:
            loan.lender, loan.renewed = PeerId(state.moved_to), now
            self.user.moved(loan, now, out)
            self._renew(loan, now, out)
            if not self._direct.reaches(loan.lender):
                self._await_link(loan.lender, now)
        elif state.alive:
            loan.renewed = max(loan.renewed, loan.asked)
        else:
            self._lose(loan, state.reason, now, out)
            self.chain_grew(now, out)  # it may have been one that the queens decided on

    def _lose(self, loan: Loan, why: str, now: Instant, out: Outbox) -> None:
        run = loan.run
        self._forget(loan, out)
        if run:
            self.user.lost(loan, why, now, out)

    def _forget(self, loan: Loan, out: Outbox) -> None:
        self._loans.pop(loan.lease.id, None)
        self._context.timers.cancel(("renew", loan.lease.id))
        if loan.held is not None:
            out.persist(RecordKind.LEASE, cbor.encode_struct(msgspec.structs.replace(loan.held, ends_ms=0)))
            loan.held = None

    def _hold(self, loan: Loan, now: Instant, out: Outbox, decision: ProposalId | None = None) -> None:
        """Keep an agent that somebody asked for, beyond a restart of this node."""
        ends_ms = self._context.wall_ms(now) + loan.lease.duration_s * 1000
        loan.held = HeldLease(
            lease=loan.lease, lender=loan.lender, type=loan.type, ends_ms=ends_ms, decision=decision
        )
        out.persist(RecordKind.LEASE, cbor.encode_struct(loan.held))

    # commands

    def _show_agents(self, request_id: int, operation: GetAgents, now: Instant, out: Outbox) -> None:
        me = self._context.me
        own = [{"swarm": me.name, **row} for row in self._lending.rows()]
        others = [
            {
                "swarm": self._context.name_of_peer(peer),
                "type": offer.type,
                "total": offer.total,
                "free": offer.free,
                "cost": offer.cost_milli / 1000,
                "tags": list(offer.tags),
            }
            for peer, offers in self._offers.items()
            if peer != me.peer
            for offer in offers.values()
        ]
        result = {"agents": own, "draining": self._lending.draining, "offers": others}
        out.add(Reply(request_id=request_id, outcome=Success(result=result)))

    def _show_leases(self, request_id: int, operation: GetLeases, now: Instant, out: Outbox) -> None:
        held = [self._row(loan) for loan in self._loans.values() if loan.held is not None]
        result = {"leases": held, "lent": self._lending.loans(now)}
        out.add(Reply(request_id=request_id, outcome=Success(result=result)))

    def _row(self, loan: Loan) -> dict[str, object]:
        return {
            "lease": loan.lease.id.hex(),
            "type": loan.type,
            "swarm": self._context.name_of_peer(loan.lender),
            "agent": loan.lease.agent,
            "task": loan.run.partition(".")[0] or None,
            "cost": loan.lease.cost_milli / 1000,
            "ends_ms": None if loan.held is None else loan.held.ends_ms,
        }

    def _request_agents(self, request_id: int, operation: RequestAgents, now: Instant, out: Outbox) -> None:
        refusal = self.refusal(operation.type, operation.swarm, now)
        if refusal is not None:
            out.add(Reply(request_id=request_id, outcome=refusal))
        else:
            self._go_on_asking(_Order(request_id, operation), now, out)

    def _go_on_asking(self, order: _Order, now: Instant, out: Outbox) -> None:
        """Ask the next lender for what is missing; at the end, say what there is."""
        wanted, missing = order.operation, order.operation.count - len(order.got)
        others = [(peer, offer) for peer, offer in self.offers(order.want) if peer not in order.asked]
        if missing > 0 and others:
            me = self._context.me.peer
            peer, _ = min(others, key=lambda one: (one[0] != me, -one[1].free, self._terms(one[0], wanted.type)))
            order.asked.append(peer)
            self._request(_Request(peer, order.want, now, order), missing, wanted.duration_s, now, out)
            return
        outcome: Outcome = Success(result={"leases": [self._row(loan) for loan in order.got]})
        if not order.got:
            why = "; ".join(order.refusals) or self.why_waiting(order.want)
            message = f"no agent of type {wanted.type} could be had: {why}"
            outcome = Failure(kind=FailureKind.REJECTED, message=message, retry_after_s=1.0)
        out.add(Reply(request_id=order.request_id, outcome=outcome))
        self.user.may_begin(now, out)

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
