"""Lending: the node that owns agents decides alone who has them, and runs others' tasks on them.

    free ──LEASE_REQUEST──► leased ──TASK──► at work ──TASK_RESULT──► leased ──LEASE_RELEASE, or its time──► free

No consensus and no lock is needed: the owner's own table says who has an agent, and an agent is reached through its
owner alone. For the same reason leases are not written to disk. A node that starts anew knows no lease and refuses
whatever comes on an old one, so that two borrowers never have one agent. A borrower hears of it, and asks again.

A borrower renews its lease every 10 s. Both sides count on their own clocks: the borrower from when it sent what was
answered, and it stops 2 s before the time is up; the owner from its answer, and it waits 2 s longer.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from consensus.governance.actions import PreemptLease, read_directive
from consensus.governance.standing import directive_table
from mesh.protocol.agent_io import (
    AgentGone,
    AgentReady,
    AnswerEffect,
    EffectAsked,
    EffectDone,
    Mode,
    Pool,
    ReportAgents,
    RunEnded,
    RunProgress,
    RunTask,
    StopRun,
)
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.effects import Instruct, RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.work.entitlement import Entitlement
from mesh.protocol.work.files import Files
from mesh.protocol.work.messages import (
    MAX_LOG,
    AgentOffers,
    EffectAnswer,
    EffectRequest,
    Lease,
    LeaseGrant,
    LeaseRefusal,
    LeaseRelease,
    LeaseRenew,
    LeaseRequest,
    LeaseState,
    Offer,
    TaskAck,
    TaskCancel,
    TaskOrder,
    TaskProgress,
    TaskResult,
)
from mesh.protocol.work.results import Results, run_name
from wire.ids import PeerId
from wire.time import SECOND, Instant, seconds
from wire.types import MessageType

LEASE_TTL = seconds(30)
OWNER_GRACE = LEASE_TTL // 100 + 2 * SECOND  # clocks differ by a hundredth at most
HEAD_START = seconds(0.05)  # of a swarm over one of the next lower priority that waits for the same agents
OFFERS_PAUSE = seconds(2)  # between two AGENT_OFFERS to somebody who does not wait for an agent
MAX_ANSWERS = 10_000
DRAINS = "it drains, and takes no new work"


@dataclass(slots=True)
class _Loan:
    """A lease, as its owner sees it."""

    lease: Lease
    borrower: PeerId
    ends: Instant
    run: _Run | None = None
    decision: bytes | None = None  # of the queens, that the borrower gets it


@dataclass(slots=True)
class _Run:
    """One task on one agent."""

    order: TaskOrder
    borrower: PeerId
    here: bool = False  # its directory has arrived, or there is none
    started: bool = False
    questions: int = 0  # about effects
    checkpoint: bytes | None = None  # it goes on from what it left at another node
    asked: dict[str, int] = field(default_factory=dict)  # effect key: the number of the question
    progress: TaskProgress | None = None


@dataclass(slots=True)
class _Agent:
    """One place to work."""

    name: str
    pool: Pool
    version: str = ""
    epoch: int = 1  # rises when a run comes from elsewhere: the runtime refuses orders of a lower one
    ready: bool = False
    worked: bool = False  # since it was ready
    problem: str = ""  # why it cannot work
    loan: _Loan | None = None
    counter: int = 0  # of its leases

    @property
    def free(self) -> bool:
        return self.ready and self.loan is None

    @property
    def state(self) -> str:
        """What it does, in a word for people."""
        if self.loan is not None:
            return "leased" if self.loan.run is None else "busy"
        if self.ready:
            return "free"
        return "busy" if self.worked and not self.problem else "starting"  # with the end of what nobody needs


class Working(NamedTuple):
    """A run that may go on elsewhere."""

    run: str  # as the runtime calls it
    type: str
    version: str
    borrower: PeerId
    lease: Lease
    order: TaskOrder


class Lending(Service):
    """The agents of this node, and who has them."""

    name = "lending"

    def __init__(self, context: Context, direct: Direct, files: Files) -> None:
        self._context = context
        self._direct = direct
        self._files = files
        self._entitlement = Entitlement(context)
        self._results = Results(context, direct, files)
        self._agents = {
            name: _Agent(name, pool) for pool in context.config.agents for name in pool.agents()
        }  # in the order of the configuration
        self._loans: dict[bytes, _Loan] = {}
        self._runs: dict[str, _Run] = {}  # by the name that the runtime has for it
        self._answers: dict[bytes, tuple[PeerId, LeaseGrant]] = {}  # the last ones, since a request may be repeated
        self._refused: dict[PeerId, None] = {}  # they want to hear when an agent is free
        self._told: dict[PeerId, tuple[Instant, AgentOffers]] = {}
        self.forwarding: dict[bytes, PeerId] = {}  # leases whose agents have moved, and where to
        self.expected: dict[bytes, None] = {}  # leases whose agents come here
        self.finished: Callable[[bytes, Instant, Outbox], None] = lambda lease, now, out: None  # the run on a lease
        self.wanted: Callable[[PeerId, bytes, Instant, Outbox], None] = lambda peer, lease, now, out: None
        self._followed = directive_table()  # what was decided when it was looked at last
        self.draining = False  # no new work

    # tables

    def messages(self) -> Mapping[MessageType, Inbound]:
        return self._direct.table(
            {
                MessageType.LEASE_REQUEST: Heard(LeaseRequest, self._on_request),
                MessageType.LEASE_RENEW: Heard(LeaseRenew, self._on_renew),
                MessageType.LEASE_RELEASE: Heard(LeaseRelease, self._on_release),
                MessageType.TASK: Heard(TaskOrder, self._on_task),
                MessageType.TASK_ACK: Heard(TaskAck, self._on_ack),
                MessageType.TASK_CANCEL: Heard(TaskCancel, self._on_cancel),
                MessageType.EFFECT_ANSWER: Heard(EffectAnswer, self._on_effect_answer),
            }
        )

    def notices(self) -> Mapping[type[msgspec.Struct], OnNotice]:
        return {
            AgentReady: self._agent_ready,
            AgentGone: self._agent_gone,
            RunProgress: self._run_progress,
            EffectAsked: self._effect_asked,
            EffectDone: self._effect_done,
            RunEnded: self._run_ended,
        }

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is not RecordKind.RUN_RESULT:
            return False
        self._results.restore(body)
        return True

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return self._results.records()

    # what others see

    def begin(self, now: Instant, out: Outbox) -> None:
        if self._agents:
            out.add(Instruct(order=ReportAgents()))
        self._results.begin()
        self._keep_files()
        self._offer(now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._told.pop(link.peer, None)
        self._offer_to(link.peer, now, out)
        self._results.linked(link.peer, now, out)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._refused.pop(link.peer, None)

    def offers_for(self, peer: PeerId) -> AgentOffers:
        """The pools that `peer` may borrow from."""
        offers = []
        for pool in self._context.config.agents:
            if self._entitlement.may_borrow(peer, pool):
                agents = [agent for agent in self._agents.values() if agent.pool is pool]
                offers.append(
                    Offer(
                        type=pool.type,
                        total=0 if self.draining else len(agents),
                        free=0 if self.draining else sum(agent.free for agent in agents),
                        cost_milli=0 if peer == self._context.me.peer else pool.cost_milli,
                        max_duration_s=pool.max_duration_s,
                        tags=pool.tags,
                    )
                )
        return AgentOffers(offers=tuple(offers))

    def rows(self) -> list[dict[str, object]]:
        """This node's agents for people."""
        context = self._context
        found: list[dict[str, object]] = []
        for agent in self._agents.values():
            loan = agent.loan
            run = None if loan is None else loan.run
            found.append(
                {
                    "agent": agent.name,
                    "type": agent.pool.type,
                    "state": agent.state,
                    "for": None if loan is None else context.name_of_peer(loan.borrower),
                    "task": None if run is None else run.order.task,
                    "cost": agent.pool.cost_milli / 1000,
                    "problem": agent.problem or None,
                }
            )
        return found

    def loans(self, now: Instant) -> list[dict[str, object]]:
        """Who has agents of this node, for people; tasks of its own are no loans."""
        me, wall_ms = self._context.me.peer, self._context.wall_ms(now)
        return [
            {
                "lease": loan.lease.id.hex(),
                "type": self._agents[loan.lease.agent].pool.type,
                "swarm": self._context.name_of_peer(loan.borrower),
                "agent": loan.lease.agent,
                "task": None if loan.run is None else loan.run.order.task,
                "cost": loan.lease.cost_milli / 1000,
                "ends_ms": wall_ms + (loan.ends - now) // 1000,
            }
            for loan in self._loans.values()
            if loan.borrower != me
        ]

    def _offer(self, now: Instant, out: Outbox) -> None:
        """Tell everybody what is free: those who wait for it at once, the others now and then."""
        first = max(map(self._entitlement.priority, self._refused), default=0)
        for peer in [self._context.me.peer, *(link.peer for link in self._context.links.members())]:
            if peer in self._refused and (behind := first - self._entitlement.priority(peer)):
                self._offer_at(peer, now + behind * HEAD_START)
            else:
                self._offer_to(peer, now, out)

    def _offer_at(self, peer: PeerId, at: Instant) -> None:
        self._context.timers.set(("offers", peer), at, lambda now, out: self._offer_to(peer, now, out))

    def _offer_to(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        offers = self.offers_for(peer)
        at, last = self._told.get(peer, (0, AgentOffers(offers=())))
        if offers == last:
            return
        waits = peer in self._refused and any(offer.free for offer in offers.offers)
        if not waits and peer != self._context.me.peer and peer in self._told and now < at + OFFERS_PAUSE:
            self._offer_at(peer, at + OFFERS_PAUSE)
            return
        if self._direct.send(peer, MessageType.AGENT_OFFERS, offers, now, out):
            self._told[peer] = now, offers
            self._refused.pop(peer, None)

    # leases

    def _on_request(self, peer: PeerId, request: LeaseRequest, now: Instant, out: Outbox) -> None:
        known = self._answers.get(request.correlation)
        if known is not None and known[0] == peer:
            self._direct.send(peer, MessageType.LEASE_GRANT, known[1], now, out)
            return
        given = sum(loan.decision == request.decision for loan in self._loans.values())
        decided = None if request.decision is None else self._entitlement.decided(peer, request, given, now)
        own = peer == self._context.me.peer
        borrowers = [loan.borrower for loan in self._loans.values()]
        room = len(self._agents) if own else self._entitlement.room(peer, borrowers)
        busy, reason = False, "" if decided else self._entitlement.refusal(peer, request, room)
        free = [agent for agent in self._agents.values() if agent.free and agent.pool.type == request.type]
        if not reason and (not free or self.draining):
            busy, reason = True, DRAINS if self.draining else f"all agents of type {request.type} are busy"
            self._refused[peer] = None
        if reason:
            refusal = LeaseRefusal(correlation=request.correlation, busy=busy, reason=reason)
            self._direct.send(peer, MessageType.LEASE_REFUSAL, refusal, now, out)
            return
        if decided is not None:
            room = decided.agents
        longest_s = self._entitlement.longest_s(peer, request) if decided is None else decided.left_s
        loans = [self._lend(agent, peer, longest_s, now) for agent in free[: min(request.count, room)]]
        for loan in loans:
            loan.decision = request.decision
        leases = tuple(loan.lease for loan in loans)
        grant = LeaseGrant(correlation=request.correlation, leases=leases)
        self._answers[request.correlation] = peer, grant
        if len(self._answers) > MAX_ANSWERS:
            del self._answers[next(iter(self._answers))]
        self._direct.send(peer, MessageType.LEASE_GRANT, grant, now, out)
        self._offer(now, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """The queens may have decided to end leases, and whoever has left needs none."""
        me = self._context.me.peer
        for lent in [one for one in self._loans.values() if one.borrower != me]:
            if self._context.swarm_of(lent.borrower) is None:
                self._end(lent, "its borrower is no member any more", now, out)
        directives = self._context.chain.standing.directives
        new, self._followed = directives.since(self._followed), directives
        for proposal in new:
            details = read_directive(directives[proposal])
            loan = self._loans.get(bytes.fromhex(details.lease)) if isinstance(details, PreemptLease) else None
            if loan is not None:
                self._end(loan, "the queens decided that it ends", now, out)

    def _lend(self, agent: _Agent, peer: PeerId, duration_s: int, now: Instant) -> _Loan:
        agent.counter += 1
        lease = Lease(
            id=self._context.rng.bytes(16),
            agent=agent.name,
            epoch=agent.epoch,
            counter=agent.counter,
            cost_milli=0 if peer == self._context.me.peer else agent.pool.cost_milli,
            duration_s=duration_s,
        )
        loan = agent.loan = self._loans[lease.id] = _Loan(lease, peer, now + lease.duration_s * SECOND)
        self._context.counters["leases_granted"] += 1
        self._watch(loan, now)
        return loan

    def _watch(self, loan: _Loan, now: Instant) -> None:
        """The lease ends unless it is renewed, and at the end of its time in any case."""

        def end(then: Instant, out: Outbox) -> None:
            why = "its time is over" if then >= loan.ends else "it was not renewed"
            self._end(loan, why, then, out)

        at = min(now + LEASE_TTL + OWNER_GRACE, loan.ends + OWNER_GRACE)
        self._context.timers.set(("loan", loan.lease.id), at, end)

    def _on_renew(self, peer: PeerId, renewal: LeaseRenew, now: Instant, out: Outbox) -> None:
        loan = self._loan_of(peer, renewal.lease)
        if loan is None and renewal.lease in self.forwarding:
            self._say_moved(peer, renewal.lease, now, out)
            return
        if renewal.lease in self.expected and (loan is None or loan.run is None):
            alive = LeaseState(lease=renewal.lease, alive=True)
            self._direct.send(peer, MessageType.LEASE_STATE, alive, now, out)
            self.wanted(peer, renewal.lease, now, out)
            return
        lives = loan is not None and now < loan.ends
        if loan is not None and lives:
            self._watch(loan, now)
        state = LeaseState(lease=renewal.lease, alive=lives, reason="" if lives else "this lease has ended")
        self._direct.send(peer, MessageType.LEASE_STATE, state, now, out)
        if renewal.run:
            self._say_run(peer, renewal.run, now, out)

    def _say_run(self, peer: PeerId, run: str, now: Instant, out: Outbox) -> None:
        """Repeat what the borrower may have missed of a run."""
        name = run_name(peer, run)
        if not self._results.repeat(name, now, out) and name not in self._runs:
            lost = TaskResult(run=run, value=None, error="its node was started anew", lost=True)
            self._direct.send(peer, MessageType.TASK_RESULT, lost, now, out)

    def _on_release(self, peer: PeerId, release: LeaseRelease, now: Instant, out: Outbox) -> None:
        loan = self._loan_of(peer, release.lease)
        if loan is not None:
            self._end(loan, "", now, out)

    def _end(self, loan: _Loan, why: str, now: Instant, out: Outbox) -> None:
        """The agent is free again, as soon as it has stopped what it did."""
        self._loans.pop(loan.lease.id, None)
        self._context.timers.cancel(("loan", loan.lease.id))
        agent = self._agents[loan.lease.agent]
        if agent.loan is loan:
            agent.loan = None
        if loan.run is not None:
            self._drop_run(loan.run, out)
            loan.run = None
            self.finished(loan.lease.id, now, out)
        if why:
            state = LeaseState(lease=loan.lease.id, alive=False, reason=why)
            self._direct.send(loan.borrower, MessageType.LEASE_STATE, state, now, out)
        self._offer(now, out)

    def _loan_of(self, peer: PeerId, lease: bytes) -> _Loan | None:
        loan = self._loans.get(lease)
        return loan if loan is not None and loan.borrower == peer else None

    # agents that move

    def working(self, agent: str) -> Working | str:
        """The run that an agent has; or why it cannot go on elsewhere."""
        place = self._agents.get(agent)
        if place is None:
            return f"there is no such agent here; there are: {', '.join(self._agents) or 'none'}"
        if place.loan is None or place.loan.run is None or not place.loan.run.started:
            return "it has no task"
        if place.pool.mode is Mode.ONCE:
            return "a plain program cannot go on elsewhere; agents that speak JSON lines can"
        loan, run = place.loan, place.loan.run
        return Working(
            run=run_name(run.borrower, run.order.run),
            type=place.pool.type,
            version=place.version,
            borrower=run.borrower,
            lease=loan.lease,
            order=msgspec.structs.replace(run.order, files=None),
        )

    def at_work(self) -> list[str]:
        """Agents that have a run."""
        agents = self._agents.values()
        return [agent.name for agent in agents if agent.loan is not None and agent.loan.run is not None]

    def set_draining(self, draining: bool, now: Instant, out: Outbox) -> None:
        """Take no new work, or take some again."""
        self.draining = draining
        self._offer(now, out)

    def moved(self, agent: str, to: PeerId, now: Instant, out: Outbox) -> None:
        """The run of an agent is another node's: its borrower is told where."""
        place = self._agents[agent]
        loan = place.loan
        assert loan is not None, "it has a run"
        assert loan.run is not None, "it has a run"
        self._runs.pop(run_name(loan.run.borrower, loan.run.order.run), None)
        self._loans.pop(loan.lease.id, None)
        self._context.timers.cancel(("loan", loan.lease.id))
        self.forwarding[loan.lease.id] = to
        place.loan = None
        self._say_moved(loan.borrower, loan.lease.id, now, out)

    def _say_moved(self, borrower: PeerId, lease: bytes, now: Instant, out: Outbox) -> None:
        to = self.forwarding[lease]
        state = LeaseState(lease=lease, alive=False, reason="its agent has moved", moved_to=to)
        self._direct.send(borrower, MessageType.LEASE_STATE, state, now, out)

    def reclaimed(self, lease: bytes) -> None:
        """Whoever asks for this lease hears that it has ended."""
        self.forwarding.pop(lease, None)

    def reserve(
        self, lease: Lease, type_: str, version: str, borrower: PeerId, now: Instant, out: Outbox
    ) -> tuple[str, str]:
        """(a free agent of the type and version, held for a run that comes; why there is none)."""
        lent = [agent for agent in self._agents.values() if agent.pool.type == type_]
        if not any(self._entitlement.may_borrow(borrower, agent.pool) for agent in lent):
            return "", f"{self._context.me.name} lends no agents of type {type_} to the swarm that it works for"
        if self.draining:
            return "", DRAINS
        free = [agent for agent in lent if agent.free]
        fitting = [agent for agent in free if agent.version == version]
        if not fitting:
            other = f"of another version than {version!r}" if free else "busy"
            return "", f"all agents of type {type_} are {other}"
        agent = fitting[0]
        own = msgspec.structs.replace(lease, agent=agent.name)
        agent.loan = self._loans[lease.id] = _Loan(own, borrower, now + lease.duration_s * SECOND)
        self._offer(now, out)
        return agent.name, ""

    def holds(self, lease: bytes) -> bool:
        """Whether an agent is kept for this lease."""
        return lease in self._loans

    def unreserve(self, lease: bytes, now: Instant, out: Outbox) -> None:
        """The run does not come."""
        loan = self._loans.get(lease)
        if loan is not None:
            self._end(loan, "", now, out)

    def go_on(self, lease: Lease, order: TaskOrder, checkpoint: bytes, now: Instant, out: Outbox) -> None:
        """A run that has moved here goes on, on the agent that was reserved for it."""
        loan = self._loans[lease.id]
        agent = self._agents[loan.lease.agent]
        agent.epoch = max(agent.epoch, lease.epoch)
        loan.lease = msgspec.structs.replace(lease, agent=agent.name, epoch=agent.epoch)
        questions = self._context.rng.randbelow(1 << 40)  # none of them may be taken for one that was repeated
        run = _Run(order, loan.borrower, here=True, questions=questions, checkpoint=checkpoint)
        loan.run = self._runs[run_name(loan.borrower, order.run)] = run
        self._watch(loan, now)
        self._start(loan, run, now, out)

    # tasks of others

    def _on_task(self, peer: PeerId, order: TaskOrder, now: Instant, out: Outbox) -> None:
        name = run_name(peer, order.run)
        if name in self._runs:
            return  # it was repeated
        if self._results.repeat(name, now, out):
            return
        loan = self._loan_of(peer, order.lease)
        agent = None if loan is None else self._agents[loan.lease.agent]
        if loan is None or agent is None or loan.run is not None or now >= loan.ends:
            error = "the lease for this task has ended"
            lost = TaskResult(run=order.run, value=None, error=error, lost=True)
            self._direct.send(peer, MessageType.TASK_RESULT, lost, now, out)
            return
        run = loan.run = self._runs[name] = _Run(order, peer)
        self._watch(loan, now)
        self._context.counters["runs_started"] += 1
        if order.files is None:
            run.here = True
            self._start(loan, run, now, out)
            return

        def arrived(error: str, then: Instant, outbox: Outbox) -> None:
            self._context.timers.cancel(("on its way", name))
            if self._runs.get(name) is not run:
                return  # cancelled meanwhile
            if run.progress is not None:
                self._tell_progress(run, 0, "", then, outbox)
            if error:
                ended = RunEnded(run=name, error=f"its directory did not come: {error}", lost=True)
                self._finish(name, run, ended, then, outbox)
            else:
                run.here = True
                self._start(loan, run, then, outbox)

        self._keep_files()
        self._files.fetch(order.files, peer, arrived, now, out)
        self._context.timers.set(
            ("on its way", name),
            now + SECOND,  # most are here by then
            lambda then, late: self._tell_progress(run, 0, "its directory is on the way", then, late),
        )

    def _start(self, loan: _Loan, run: _Run, now: Instant, out: Outbox) -> None:
        """Begin, once both the directory and the agent are ready: it may still tidy up after the task before."""
        order, agent = run.order, self._agents[loan.lease.agent]
        if not (run.here and agent.ready):
            return
        run.started, agent.ready, agent.worked = True, False, True
        left_s = max(1, (loan.ends - now) // SECOND)
        out.add(
            Instruct(
                order=RunTask(
                    agent=loan.lease.agent,
                    run=run_name(run.borrower, order.run),
                    task=order.task,
                    key=order.key,
                    input=order.input,
                    files=order.files,
                    want_files=order.want_files,
                    epoch=loan.lease.epoch,
                    checkpoint=run.checkpoint,
                    duration_s=min(order.duration_s, agent.pool.max_duration_s, left_s),
                )
            )
        )

    def _on_cancel(self, peer: PeerId, cancel: TaskCancel, now: Instant, out: Outbox) -> None:
        name = run_name(peer, cancel.run)
        run = self._runs.get(name)
        if run is not None and run.started:
            out.add(Instruct(order=StopRun(run=name)))
        elif run is not None:
            self._finish(name, run, RunEnded(run=name, error="cancelled"), now, out)

    def _on_ack(self, peer: PeerId, ack: TaskAck, now: Instant, out: Outbox) -> None:
        if self._results.acknowledged(run_name(peer, ack.run)):
            self._keep_files()

    def _drop_run(self, run: _Run, out: Outbox) -> None:
        """Nobody waits for this run any more."""
        name = run_name(run.borrower, run.order.run)
        if self._runs.pop(name, None) is not None and run.started:
            out.add(Instruct(order=StopRun(run=name)))

    # what the agents say

    def _agent_ready(self, notice: AgentReady, now: Instant, out: Outbox) -> None:
        agent = self._agents.get(notice.agent)
        if agent is not None and not agent.ready:
            agent.ready, agent.worked, agent.problem, agent.version = True, False, "", notice.version
            if agent.loan is not None and agent.loan.run is not None:
                self._start(agent.loan, agent.loan.run, now, out)
            self._offer(now, out)

    def _agent_gone(self, notice: AgentGone, now: Instant, out: Outbox) -> None:
        agent = self._agents.get(notice.agent)
        if agent is None:
            return
        agent.ready, agent.problem = False, notice.reason
        run = None if agent.loan is None else agent.loan.run
        if run is not None and not run.started:
            name = run_name(run.borrower, run.order.run)
            self._finish(name, run, RunEnded(run=name, error=notice.reason, lost=True), now, out)
        self._offer(now, out)

    def _run_progress(self, notice: RunProgress, now: Instant, out: Outbox) -> None:
        run = self._runs.get(notice.run)
        if run is not None:
            self._tell_progress(run, max(0, min(1000, notice.permille)), notice.note[:512], now, out)

    def _tell_progress(self, run: _Run, permille: int, note: str, now: Instant, out: Outbox) -> None:
        run.progress = TaskProgress(run=run.order.run, permille=permille, note=note)
        self._direct.send(run.borrower, MessageType.TASK_PROGRESS, run.progress, now, out)

    def _effect_asked(self, notice: EffectAsked, now: Instant, out: Outbox) -> None:
        run = self._runs.get(notice.run)
        if run is not None:
            run.questions += 1
            run.asked[notice.key] = run.questions
            self._ask_effect(notice.run, notice.key, run.questions, now, out)

    def _ask_effect(self, name: str, key: str, number: int, now: Instant, out: Outbox) -> None:
        """Ask the borrower, again and again: while its node is away, the agent waits."""
        run = self._runs.get(name)
        if run is None or run.asked.get(key) != number:
            return  # answered, or over
        question = EffectRequest(run=run.order.run, key=key, number=number)
        self._direct.send(run.borrower, MessageType.EFFECT, question, now, out)
        self._context.timers.set(
            ("effect", name, key),
            now + 2 * SECOND,
            lambda then, outbox: self._ask_effect(name, key, number, then, outbox),
        )

    def _effect_done(self, notice: EffectDone, now: Instant, out: Outbox) -> None:
        run = self._runs.get(notice.run)
        if run is not None:
            done = EffectRequest(run=run.order.run, key=notice.key, number=0, done=True)
            self._direct.send(run.borrower, MessageType.EFFECT, done, now, out)

    def _on_effect_answer(self, peer: PeerId, answer: EffectAnswer, now: Instant, out: Outbox) -> None:
        name = run_name(peer, answer.run)
        run = self._runs.get(name)
        if run is not None and run.asked.get(answer.key) == answer.number:
            del run.asked[answer.key]
            self._context.timers.cancel(("effect", name, answer.key))
            out.add(
                Instruct(order=AnswerEffect(run=name, key=answer.key, granted=answer.granted, before=answer.before))
            )

    def _run_ended(self, notice: RunEnded, now: Instant, out: Outbox) -> None:
        run = self._runs.get(notice.run)
        if run is not None:
            self._finish(notice.run, run, notice, now, out)

    def _finish(self, name: str, run: _Run, ended: RunEnded, now: Instant, out: Outbox) -> None:
        """Keep the result until the borrower has it."""
        del self._runs[name]
        loan = self._loans.get(run.order.lease)
        if loan is not None and loan.run is run:
            loan.run = None
        result = TaskResult(
            run=run.order.run,
            value=ended.value,
            error=ended.error[:8000],
            lost=ended.lost,
            files=ended.files,
            log=ended.log[-MAX_LOG:],
            others_wait=any(peer != run.borrower for peer in self._refused),
        )
        self._results.keep(name, run.borrower, result, now)
        if ended.files is not None:
            self._keep_files()
        self._context.counters["runs_ended"] += 1
        self.finished(run.order.lease, now, out)
        self._results.repeat(name, now, out)

    def _keep_files(self) -> None:
        """Directories that runs need, or that borrowers have not fetched yet."""
        needed = {run.order.files for run in self._runs.values() if run.order.files is not None}
        self._files.keep(self.name, sorted(needed | self._results.directories()))
