"""Lending: the node that owns an agent is the sole authority on who may use it.

    free ──LEASE_REQUEST──► leased ──TASK──► busy ──TASK_RESULT──► leased ──LEASE_RELEASE, or expiry──► free

No consensus or lock is needed: the owner's table records who has an agent, and an agent is reachable only through its
owner. For the same reason, leases are not persisted. A restarted node has no leases and refuses any message on an old
one, so two borrowers never share an agent. The borrower then requests a new lease.

When the lender refuses a lease, it reports the earliest time at which an agent will be free. During a booking's
window (`negotiation`), its swarm has priority on the booked agents, even over a lease whose promised time has ended.

A borrower renews its lease every 10 s. Each side times the lease on its own clock. The borrower counts from when it
sent the last answered renewal, and stops 2 s early. The owner counts from its answer, and waits 2 s longer.

A lease with a run survives while the borrower is suspended: renewals are required only while the borrower's node
answers probes. The run's time limit still applies.

A run's time limit expires no later than its lease. The lease is kept until the runtime has stopped the run, so that
the borrower receives the timeout as a failure instead of retrying the task as lost.

See `runs` for the runs, and `roster` for the lease state table.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from itertools import islice
from typing import Any

import msgspec

from consensus.governance.actions import PreemptLease, read_directive
from consensus.governance.state import directive_table
from lending.protocol.coding.lender.unfinished import RESTARTED
from lending.protocol.commands.priorities import lease_priority
from lending.protocol.commands.task_commands import PRIORITIES
from lending.protocol.effects.agent_io import (
    AgentGone,
    AgentReady,
    Pool,
    PoolsChanged,
    ProjectSeen,
    ReportAgents,
    StopRun,
    abilities_of,
    efforts_of,
    models_of,
)
from lending.protocol.lender.availability import DRAINING_REASON
from lending.protocol.lender.negotiation.bookings import LentBookings
from lending.protocol.lender.negotiation.calendar import SHORTEST_MS
from lending.protocol.lender.notices import BookingUsed, Reconfigured
from lending.protocol.lender.roster import Agent, LentLease, LentState, Run
from lending.protocol.lender.runs import Runs
from lending.protocol.lender.state import LenderState
from lending.protocol.messages.fixed_texts import BOOKED
from lending.protocol.messages.senders import Sender, guarded
from lending.protocol.messages.task_messages import (
    LEASE_TTL,
    AgentOffers,
    Lease,
    LeaseGrant,
    LeaseRefusal,
    LeaseRelease,
    LeaseRenew,
    LeaseRequest,
    LeaseState,
    Window,
)
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard, ToBorrowers
from mesh.protocol.core.fleet_borrower import FLEET_PEER
from mesh.protocol.core.notices import Departed, TrustChanged
from mesh.protocol.core.sendable import clipped
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.ids import PeerId
from wire.time import SECOND, Instant
from wire.types import MessageType
from zenmesh import results

OWNER_GRACE = LEASE_TTL // 100 + 2 * SECOND  # clock rates differ by at most 1%
RESTART_PATIENCE = 10 * SECOND  # how long a new run on an open lease may wait for an agent that has exited
MAX_ANSWERS = 512  # grants kept for repeated requests; each takes about 700 bytes
MAX_GRANTED = 500  # leases that fit into one LEASE_GRANT


class Lending(Service):
    """Grants, renews and ends the leases on this node's agents."""

    name = "lending"

    def __init__(self, context: Context, direct: Direct, parts: LenderState, runs: Runs) -> None:
        self._context = context
        self._direct = ToBorrowers(context, direct)
        self._lender = parts
        self._roster = parts.roster
        self.entitlement = parts.entitlement
        self._offers = parts.offers
        self._calendar = parts.calendar
        self._runs = runs
        self.bookings = LentBookings(context, direct, parts)
        self._answers: dict[tuple[PeerId, bytes], LeaseGrant] = {}  # the last ones, since a request may be repeated
        self._windows: dict[tuple[PeerId, str, int], Window | None] = {}  # see `_next_window`
        self._windows_until: Instant = 0
        self._followed = directive_table()  # the decisions seen at the last check

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {
            MessageType.LEASE_REQUEST: Heard(LeaseRequest, self._on_request),
            MessageType.LEASE_RENEW: Heard(LeaseRenew, self._on_renew),
            MessageType.LEASE_RELEASE: Heard(LeaseRelease, self._on_release),
        }
        otherwise = {MessageType.LEASE_RENEW: self._without_lease}
        return self._direct.table(guarded(self._context, heard, {Sender.LEASE_BORROWER: self._has_lease}, otherwise))

    def notices(self) -> Mapping[type[msgspec.Struct], OnNotice]:
        return {
            AgentReady: self._agent_ready,
            AgentGone: self._agent_gone,
            ProjectSeen: self._project_seen,
            Departed: self._on_departed,
            TrustChanged: lambda notice, now, out: self._apply_access(now, out),
        }

    def begin(self, now: Instant, out: Outbox) -> None:
        if self._roster.agents:
            out.add(Instruct(order=ReportAgents()))
        self._publish(now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._offers.linked(link.peer, now, out)
        for run in self._roster.runs.values():
            if self._context.successor_of(run.borrower) == link.peer and run.order.permit:
                self._watch(run.lent, now)  # a borrower that reconnects gets a full lease period to renew

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._offers.unlinked(link.peer)

    def serve_fleet(self, namespace: bytes, now: Instant, out: Outbox) -> None:
        """Start lending to the fleet, or repeat the offers. `namespace` is that of its idempotency keys."""
        self._roster.fleet_namespace = namespace
        self._offers.linked(FLEET_PEER, now, out)

    def end_idle_leases(self, borrower: PeerId, now: Instant, out: Outbox) -> None:
        for lent in list(self._roster.leases.values()):
            if lent.borrower == borrower and lent.state is LentState.IDLE:
                self.end(lent, "", now, out)

    def _on_departed(self, departed: Departed, now: Instant, out: Outbox) -> None:
        for lent in [one for one in self._roster.leases.values() if one.borrower in departed.peers]:
            self.end(lent, "the borrower or the lender is no longer a member of the federation", now, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """End the leases that the queens have revoked, and those whose borrower is no longer a member.

        The new blocks may also have changed what each member may borrow.
        """
        for lent in list(self._roster.leases.values()):
            if lent.state is LentState.IDLE:
                lent.borrower = self._context.successor_of(lent.borrower)
            if lent.borrower != self._context.me.peer and self._context.swarm_behind(lent.borrower) is None:
                self.end(lent, "the borrower is no longer a member of the federation", now, out)
        directives = self._context.chain.standing.directives
        new, self._followed = directives.since(self._followed), directives
        for proposal in new:
            details = read_directive(directives[proposal])
            if isinstance(details, PreemptLease) and (
                revoked := self._roster.leases.get(bytes.fromhex(details.lease))
            ):
                self.end(revoked, "the lease was revoked by a decision of the queens", now, out)
        self._offers.publish(now, out)

    # reports

    def warnings(self, now: Instant) -> list[str]:
        return list(self.entitlement.warnings())

    def workload(self) -> Mapping[str, int]:
        return {
            "agents": self._roster.count_present(),
            "agents_busy": len(self._roster.runs),
            "draining": self.draining,
        }

    @property
    def draining(self) -> bool:
        return self._lender.availability.draining

    def offers_for(self, peer: PeerId, now: Instant) -> AgentOffers:
        """Return the pools that `peer` may borrow from."""
        return self._offers.of(peer, now)

    def hosted_pool(self, type_: str) -> Pool | None:
        """Return this node's pool of this type, if it is hosted."""
        pool = self._roster.pools.get(type_)
        return pool if pool is not None and self._roster.is_hosted(pool) else None

    def namespace_of(self, peer: PeerId) -> bytes:
        return self._roster.namespace_of(peer)

    def lent_to_others(self) -> list[tuple[PeerId, str]]:
        """Return (node, agent type) for each pool of another member that this swarm is not allowed to use."""
        return self._lender.destinations.lent_to_others()

    def at_work(self) -> list[str]:
        """Return the names of the agents that are running a task."""
        return [agent.name for agent in self._roster.agents.values() if agent.run is not None]

    def problem(self, type_: str) -> str:
        """Describe the first agent of this type that has a problem, or return an empty string."""
        agents = (agent for agent in self._roster.present() if agent.pool.type == type_ and agent.problem)
        return next((f"{agent.name}: {agent.problem}" for agent in agents), "")

    def recent_runs(self) -> list[results.RecentRun]:
        """Return the recent runs on this node's agents as rows for display."""
        return self._runs.recent()

    def rows(self) -> list[results.Agent]:
        """Return this node's agents as rows for display."""
        return [
            {
                "swarm": self._context.me.name,
                "agent": agent.name,
                "type": agent.pool.type,
                "state": agent.state,
                "for": self._holder(agent),
                "task": None if agent.run is None else agent.run.order.task,
                "cost": agent.pool.cost_milli / 1000,
                "problem": agent.problem or None,
                "problem_code": (agent.problem and agent.problem_code) or None,
                "coding_agent": agent.pool.coding_agent or None,
                "abilities": list(abilities_of(agent.pool)),
                "models": list(models_of(agent.pool)),
                "efforts": list(efforts_of(agent.pool)),
                "about": agent.pool.about or None,
                "works_on": bool(agent.pool.works_on),
                "hosted": self._roster.is_hosted(agent.pool),
                "images": list(agent.pool.images),
                "project": agent.pool.project or None,
                "commit": self._roster.commit_of(agent.pool) or None,
                "schema": (self._roster.schema_hash(agent.pool) or b"").hex() or None,
            }
            for agent in self._roster.present()
        ]

    def _holder(self, agent: Agent) -> str | None:
        if agent.lent is not None:
            return self._context.name_of_peer(agent.lent.payer)
        return None if agent.booked is None else self._context.name_of(agent.booked[1])

    def lease_rows(self, now: Instant) -> list[results.Lease]:
        """List the leases for display, without those of this node's own tasks."""
        me = self._context.me.peer
        return [self._lease_row(lent, now) for lent in self._roster.leases.values() if lent.borrower != me]

    def _lease_row(self, lent: LentLease, now: Instant) -> results.Lease:
        priority = lease_priority(self._context.chain, lent.lease.id, lent.priority)
        return {
            "lease": lent.lease.id.hex(),
            "type": lent.agent.pool.type,
            "swarm": self._context.name_of_peer(lent.borrower),
            "agent": lent.agent.name,
            "task": None if lent.run is None else lent.run.order.task,
            "cost": lent.lease.cost_milli / 1000,
            "ends_ms": self._context.wall_ms(now) + (lent.promised - now) // 1000,
            "priority": None if priority is None else priority.value,
            "context": lent.context or None,
        }

    # granting a lease

    def _on_request(self, peer: PeerId, request: LeaseRequest, now: Instant, out: Outbox) -> None:
        answer = self._answers.get((peer, request.correlation)) or self._answer(peer, request, now, out)
        if isinstance(answer, LeaseRefusal):
            self._direct.send(peer, MessageType.LEASE_REFUSAL, answer, now, out)
            return
        self._answers[peer, request.correlation] = answer
        if len(self._answers) > MAX_ANSWERS:
            del self._answers[next(iter(self._answers))]
        self._direct.send(peer, MessageType.LEASE_GRANT, answer, now, out)
        self._lease_changed(peer, now, out)

    def _answer(self, peer: PeerId, request: LeaseRequest, now: Instant, out: Outbox) -> LeaseGrant | LeaseRefusal:
        if (absent := self._without_conversation(peer, request)) is not None:
            return absent
        entitlement, refusal = self.entitlement, partial(LeaseRefusal, request.correlation)
        decided = entitlement.decided(peer, request, now)
        if decided is None and (why := entitlement.refusal(peer, request.type, request.budget_milli)):
            return refusal(busy=False, reason=why)
        borrower_node, caller = peer, entitlement.caller_of(peer, request)
        longest_s = entitlement.longest_s(peer, request.duration_s)
        peer = caller or peer  # from here on, the limits are those of the swarm that the work is for
        room, longest_s = decided or (entitlement.room(peer), longest_s)
        if caller is not None and self._context.swarm_behind(caller) is None:  # it has left since it was accepted
            room = 1
        pool = self._roster.pools[request.type]
        self._calendar.set_aside(now)  # a window may have opened just now
        booked = [] if decided else self._booked(peer, pool.type)

        def later(*, busy: bool, reason: str, resumes_ms: int = 0) -> LeaseRefusal:
            window = self._next_window(peer, pool, longest_s, now)
            return refusal(busy, reason, resumes_ms, entitlement.cost_milli(peer, pool), window=window)

        self._roster.shared.resume_stalled(pool.type, borrower := self._roster.swarm_key(peer), now)
        most = min(request.count, MAX_GRANTED, room if decided else MAX_GRANTED)
        agents = [*booked, *islice(self._roster.leasable(pool, peer, request.conversation, room, now), most)]
        if room <= 0 and not agents and caller is None:
            return later(busy=False, reason=entitlement.why_no_room(peer))
        if (pause := self._lender.availability.pause(peer, pool, now, is_resumed=request.is_resumed)) is not None:
            return later(busy=False, reason=pause.reason, resumes_ms=pause.resumes_ms)
        if not agents and caller is not None:
            self._offers.caller_waits(caller, pool.type)
            self._roster.shared.waits(pool.type, borrower, now)
            return later(busy=True, reason=f"all agents of type {pool.type} are busy, or have not started")
        if not agents or (self.draining and caller is None):  # a drain only stops new requests
            self._offers.waits(peer, request)
            self._offers.explain_refusal(peer, pool, now)
            self._roster.shared.waits(pool.type, borrower, now)
            state = "failing" if all(agent.failing for agent in self._roster.of_type(pool.type)) else "busy"
            reason = DRAINING_REASON if self.draining else f"all agents of type {pool.type} are {state}"
            return later(busy=True, reason=reason)
        return self._grant_all(agents[: min(request.count, MAX_GRANTED)], borrower_node, request, longest_s, now, out)

    def _next_window(self, peer: PeerId, pool: Pool, longest_s: int, now: Instant) -> Window | None:
        """Return when `peer` could next have an agent, for a refusal.

        This looks at every lease. A busy pool with many slots refuses many requests, so its answer is reused briefly.
        """
        if now >= self._windows_until:
            self._windows, self._windows_until = {}, now + SECOND
        if pool.concurrency == 1 or (peer, pool.type, longest_s) not in self._windows:
            window = self._calendar.offer(peer, pool, 1, 0, SHORTEST_MS, longest_s * 1000, now)
            self._windows[peer, pool.type, longest_s] = window
        return self._windows[peer, pool.type, longest_s]

    def _without_conversation(self, peer: PeerId, request: LeaseRequest) -> LeaseRefusal | None:
        """Return a refusal if the lease request names a conversation whose next turn cannot start on this node."""
        if not request.conversation:
            return None
        if not (absent := self._lender.conversations.absent(peer, request.conversation, request.type)):
            return None
        busy = not (absent.gone or absent.moved_to)
        return LeaseRefusal(request.correlation, busy, absent.reason, moved_to=absent.moved_to, gone=absent.gone)

    def _booked(self, peer: PeerId, type_: str) -> list[Agent]:
        """Return the agents set aside for `peer`'s bookings, up to the number that `peer` may still lease."""
        if not (agents := self._calendar.claimable(peer, type_)):
            return []
        spare = self._roster.shared.unused_slots(type_, self._roster.swarm_key(peer))
        return agents[: max(0, self.entitlement.room(peer, booked=True) * agents[0].pool.concurrency + spare)]

    def _grant_all(
        self, agents: list[Agent], peer: PeerId, request: LeaseRequest, longest_s: int, now: Instant, out: Outbox
    ) -> LeaseGrant:
        """Grant leases on these agents.

        If a booked agent is still leased to another borrower, that lease is ended.
        """
        self._offers.served(peer, request.type)
        for other in filter(None, [agent.lent for agent in agents]):
            self._close(other, BOOKED, now, out)
        self._context.counters["leases_granted"] += len(agents)
        leases = tuple(self._grant(agent, peer, request, longest_s, now, out) for agent in agents)
        yielding = (one.id for one in leases if self._calendar.may_interrupt(self._roster.leases[one.id]))
        return LeaseGrant(request.correlation, leases, tuple(yielding))

    def _grant(
        self, agent: Agent, peer: PeerId, request: LeaseRequest, duration_s: int, now: Instant, out: Outbox
    ) -> Lease:
        agent.counter += 1
        cost_milli, booking = self.entitlement.cost_milli(peer, agent.pool), self._calendar.booking_of(agent)
        lease = Lease(
            id=self._context.rng.bytes(16),
            agent=agent.name,
            epoch=agent.epoch,
            counter=agent.counter,
            cost_milli=cost_milli if booking is None else min(cost_milli, booking.cost_milli),
            duration_s=duration_s,
        )
        lent = self._lent(lease, agent, peer, now)
        lent.caller = self.entitlement.caller_of(peer, request)
        lent.decision, lent.budget_milli = request.decision, request.budget_milli
        lent.priority = min(request.priority, len(PRIORITIES) - 1)
        lent.context = request.context.decode(errors="replace")
        if booking is not None:
            lent.booking = booking.id
            out.notify(BookingUsed(booking.id))
        self._roster.open(lent, LentState.IDLE, out, now)
        self._watch(lent, now)
        return msgspec.structs.replace(lease, duration_s=(lent.promised - now) // SECOND)

    def _lent(self, lease: Lease, agent: Agent, borrower: PeerId, now: Instant) -> LentLease:
        promised_s = self._calendar.promise(agent, lease.duration_s, now)
        yields = now + promised_s * SECOND if promised_s < lease.duration_s else None
        return LentLease(lease, agent, borrower, now + lease.duration_s * SECOND, yields=yields)

    def _publish(self, now: Instant, out: Outbox) -> None:
        """Set aside agents for the open bookings, then announce the free agents to the members."""
        self._calendar.set_aside(now)
        self._offers.publish(now, out)

    def _lease_changed(self, borrower: PeerId, now: Instant, out: Outbox) -> None:
        self._calendar.set_aside(now)
        self._offers.lease_changed(borrower, now, out)

    # renewing and ending a lease

    def _watch(self, lent: LentLease, now: Instant) -> None:
        """Set the timer that ends a lease when a renewal is missed or its duration is over."""
        at = max(now, min(now + LEASE_TTL, lent.ends)) + OWNER_GRACE
        self._context.timers.set(("lease", lent.lease.id), at, partial(self._overdue, lent))

    def _overdue(self, lent: LentLease, now: Instant, out: Outbox) -> None:
        if lent.run is not None and lent.ends <= now < lent.stops_by:
            lent.run.is_stopping = True
            out.add(Instruct(order=StopRun(run=lent.run.name)))
            self._context.timers.set(("lease", lent.lease.id), now + SECOND, partial(self._overdue, lent))
        elif now >= lent.ends:
            self.end(lent, "the lease has expired", now, out)
        elif lent.run is not None and lent.run.order.permit and self.is_asleep(lent.borrower):
            self._watch(lent, now)
        else:
            self.end(lent, "the lease was not renewed", now, out)

    def is_asleep(self, borrower: PeerId) -> bool:
        """Return True if the borrower's node is disconnected or is not answering probes."""
        node = self._context.fleet_host if borrower == FLEET_PEER else self._context.successor_of(borrower)
        link = None if node is None else self._context.links.get(node)
        return not self._direct.reaches(borrower) or (link is not None and link.missed > 0)

    def _has_lease(self, peer: PeerId, body: Any) -> bool:
        return self._roster.is_borrower(peer, body.lease)

    def _on_renew(self, peer: PeerId, renewal: LeaseRenew, now: Instant, out: Outbox) -> None:
        lent = self._roster.leases[renewal.lease]
        lives = now < lent.stops_by if lent.run else now < lent.promised and self.entitlement.may_keep(lent)
        if lives:
            self._watch(lent, now)
        self._answer_renewal(peer, renewal, lives, now, out)

    def _without_lease(self, peer: PeerId, renewal: LeaseRenew, now: Instant, out: Outbox) -> None:
        """Answer a renewal for a lease that has moved away, is still moving to this node, or has ended."""
        arriving = self._roster.arriving.get(renewal.lease)
        for node in self._context.speaks_for(peer)[1:]:  # an earlier queen may have begun the run
            if (node, renewal.lease) in self._roster.forwarding or (arriving and arriving.borrower == node):
                peer = node
        if arriving is not None and arriving.borrower == peer and not self._runs.has_result(peer, renewal.run):
            self._direct.send(peer, MessageType.LEASE_STATE, LeaseState(renewal.lease, alive=True), now, out)
            arriving.wanted(now, out)
        elif (peer, renewal.lease) in self._roster.forwarding:
            self._say_moved(peer, renewal.lease, now, out)
        else:
            self._answer_renewal(peer, renewal, False, now, out)

    def _answer_renewal(self, peer: PeerId, renewal: LeaseRenew, lives: bool, now: Instant, out: Outbox) -> None:
        peer = self._runs.owner(peer, renewal.run)
        # Report the lease as alive while a result is pending, or the borrower would restart the task during the
        # transfer.
        lives |= self._runs.has_result(peer, renewal.run)
        reason = "the lender took its agent back, for example because its node restarted or the lease expired"
        state = LeaseState(lease=renewal.lease, alive=lives, reason="" if lives else reason)
        self._direct.send(peer, MessageType.LEASE_STATE, state, now, out)
        if renewal.run:
            self._runs.report(peer, renewal.run, RESTARTED, now, out)

    def _on_release(self, peer: PeerId, release: LeaseRelease, now: Instant, out: Outbox) -> None:
        self.end(self._roster.leases[release.lease], "", now, out)

    def end(self, lent: LentLease, why: str, now: Instant, out: Outbox) -> None:
        """End a lease. Its agent becomes free after stopping.

        If `why` is not empty, it is sent to the borrower as the reason.
        """
        self._close(lent, why, now, out)
        self._lease_changed(lent.borrower, now, out)

    def _close(self, lent: LentLease, why: str, now: Instant, out: Outbox) -> None:
        run = lent.run
        self._context.timers.cancel(("lease", lent.lease.id))
        self._roster.close(lent, LentState.ENDED, str(why), out)
        if run is not None:
            self._runs.abandon(run, now, out, why)
        # This message must not overtake a result, or the borrower would restart the task. The result of a run that is
        # still stopping, or the answer to the next renewal, reports the end of the lease instead.
        is_stopping = run is not None and run.name in self._roster.stopping
        if why and not (is_stopping or self._runs.owes_result(lent)):
            state = LeaseState(lease=lent.lease.id, alive=False, reason=str(why))
            self._direct.send(lent.borrower, MessageType.LEASE_STATE, state, now, out)

    # leases that move

    def moved(self, run: Run, to: PeerId, now: Instant, out: Outbox) -> None:
        """Tell the borrower that its run has moved to another node."""
        lease = run.lent.lease.id
        self._context.timers.cancel(("lease", lease))
        self._roster.close(run.lent, LentState.MOVED, f"to {self._context.name_of_peer(to)}", out)
        self._roster.forwarding[run.borrower, lease] = to
        self._runs.moved(run, to, now, out)
        self._say_moved(run.borrower, lease, now, out)

    def _say_moved(self, borrower: PeerId, lease: bytes, now: Instant, out: Outbox) -> None:
        to = self._roster.forwarding[borrower, lease]
        state = LeaseState(lease=lease, alive=False, reason="the agent has moved to another node", moved_to=to)
        self._direct.send(borrower, MessageType.LEASE_STATE, state, now, out)

    def reserve(self, agent: Agent, lease: Lease, borrower: PeerId, now: Instant, out: Outbox) -> LentLease:
        """Reserve a free agent for a run that is migrating to this node.

        The new lease uses this node's price and maximum duration, not those of the previous lender.
        """
        own = msgspec.structs.replace(
            lease,
            agent=agent.name,
            cost_milli=self.entitlement.cost_milli(borrower, agent.pool),
            duration_s=self.entitlement.longest_s(borrower, lease.duration_s),
        )
        lent = self._lent(own, agent, borrower, now)
        self._roster.open(lent, LentState.RESERVED, out, now)
        self._publish(now, out)
        return lent

    def resume(self, run: Run, now: Instant, out: Outbox) -> None:
        """Start a run that has moved here, on its reserved agent."""
        if self._runs.knows(run.name):
            self.end(run.lent, "another run on this node has the same name", now, out)
            self._roster.arriving[run.order.lease].ended(now, out)
            return
        self._watch(run.lent, now)
        self._runs.admit(run, now, out)

    # events from the runtime

    def reconfigure(self, notice: PoolsChanged, now: Instant, out: Outbox) -> None:
        """Apply a new pool configuration."""
        self._roster.configure(notice.pools, notice.blocked)
        self.entitlement.blocks.update(out)
        self._lender.availability.reconfigured()
        out.notify(Reconfigured())
        self._lender.metering.share(now, out)
        self._apply_access(now, out)

    def _apply_access(self, now: Instant, out: Outbox) -> None:
        """Update the offers, and end the leases that are no longer allowed.

        A lease with a running task is ended only if its borrower is now blocked.
        """
        self._lender.destinations.publish(now, out)
        for lent in list(self._roster.leases.values()):
            distrusted = self.entitlement.blocks.why_distrusted(self.entitlement.swarm_of(lent.borrower))
            if distrusted and not self.entitlement.may_borrow(lent.borrower, lent.agent.pool):
                self.end(lent, "the lender no longer allows your swarm to borrow its agents", now, out)
            elif not self.entitlement.may_keep(lent) and (lent.run is None or not lent.run.started):
                self.end(lent, "the lender no longer offers this agent", now, out)
        self._publish(now, out)

    def _project_seen(self, notice: ProjectSeen, now: Instant, out: Outbox) -> None:
        self._roster.commits[notice.type] = notice.commit
        self._publish(now, out)

    def _agent_ready(self, notice: AgentReady, now: Instant, out: Outbox) -> None:
        agent = self._roster.agents.get(notice.agent)
        if agent is None or agent.retired:
            return
        agent.ready, agent.worked, agent.problem = True, False, ""
        self._roster.shared.update(agent)
        agent.release, agent.checks_input = notice.release, notice.checks_input
        agent.revision = notice.revision
        is_new_code = self._roster.declare(agent.pool.type, notice.schema, notice.revision, out)
        agent.version, agent.dependencies = (
            clipped(notice.version, 64),
            tuple(clipped(one, 128) for one in notice.dependencies),
        )
        if notice.hosted != self._roster.declared_hosted.get(agent.pool.type):
            self._roster.declared_hosted[agent.pool.type] = notice.hosted
            self._lender.destinations.publish(now, out)
            self._publish(now, out)
        if agent.run is not None:
            self._runs.start(agent.run, now, out)
        if agent.lent is None or is_new_code:
            self._publish(now, out)

    def _agent_gone(self, notice: AgentGone, now: Instant, out: Outbox) -> None:
        agent = self._roster.agents.get(notice.agent)
        if agent is None:
            return
        agent.ready, agent.problem, agent.problem_code = False, notice.reason, notice.code
        self._roster.shared.update(agent)
        self._lose_unstarted(agent, now, out)
        self._publish(now, out)

    def _lose_unstarted(self, agent: Agent, now: Instant, out: Outbox) -> None:
        """Give back the run that waits for an unavailable agent. Repeat while its lease may bring another."""
        if agent.run is not None and not agent.run.started:
            self._runs.lose(agent.run, agent.problem, now, out)
        self._context.timers.set(("agent gone", agent.name), now + RESTART_PATIENCE, partial(self._still_gone, agent))

    def _still_gone(self, agent: Agent, now: Instant, out: Outbox) -> None:
        if agent.problem and agent.lent is not None:
            self._lose_unstarted(agent, now, out)
