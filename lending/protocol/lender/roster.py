"""The lender's table of pools and agents: who has leased each agent, and what is running on it.

All of the lender's services share this one object. Leases begin, change and end only through its methods.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from lending.protocol.common.transitions import Transitions
from lending.protocol.config import config_of
from lending.protocol.costs.spending import NO_USAGE, Allowance, Limits, Usage
from lending.protocol.effects.agent_io import Mode, Pool
from lending.protocol.effects.step_reports import RunningStep
from lending.protocol.lender.published_schemas import PublishedSchemas
from lending.protocol.lender.shared_processes import Borrower, SharedProcesses
from lending.protocol.messages.task_messages import Checkpoint, Lease, TaskMoved, TaskOrder
from mesh.protocol.core.context import Context
from mesh.protocol.core.fleet_borrower import FLEET_PEER
from mesh.protocol.core.timers import Call
from mesh.protocol.outbox import Outbox
from mesh.protocol.trace import TraceKind
from wire.ids import PeerId, SwarmId
from wire.time import SECOND, Instant
from wire.types import MIB
from zenmesh import results
from zenmesh.codes import Code
from zenmesh.common.manifest import MAX_SIZE

STOP_GRACE = 60 * SECOND  # for the runtime to kill a run that has timed out, and to pack its files

Covers = Callable[[PeerId, str, str], bool]  # selects work by its borrower, task and conversation; "" is unknown


class LentState(StrEnum):
    """The states of a lease at its lender."""

    RESERVED = "RESERVED"  # for a run that moves here
    IDLE = "IDLE"
    BUSY = "BUSY"
    MOVED = "MOVED"
    ENDED = "ENDED"


LEASES: Transitions[LentState] = Transitions(
    TraceKind.LEASE,
    {
        None: (LentState.IDLE, LentState.RESERVED),
        LentState.RESERVED: (LentState.BUSY, LentState.ENDED),
        LentState.IDLE: (LentState.BUSY, LentState.ENDED),
        LentState.BUSY: (LentState.IDLE, LentState.MOVED, LentState.ENDED),
    },
)


@dataclass(slots=True, eq=False)
class Agent:
    """One agent of a pool. It runs one task at a time."""

    name: str
    pool: Pool
    version: str = ""
    dependencies: tuple[str, ...] = ()
    epoch: int = 1  # increases when a run moves here; the runtime refuses orders with a lower epoch
    ready: bool = False
    worked: bool = False  # it has started a run since it last became ready
    retired: bool = False  # it is no longer in the configuration
    problem: str = ""  # why it cannot work
    lent: LentLease | None = None
    counter: int = 0  # the number of leases granted on it
    # (borrower, conversation ID) of its last run, whose process may still be warm.
    conversation: tuple[PeerId, str] | None = None
    used: int = 0  # the number of that run; 0 if it leaves no warm process
    booked: tuple[bytes, SwarmId] | None = None  # the open booking for which it is set aside, and its swarm
    problem_code: str = ""
    release: str = ""  # as in `AgentReady`
    checks_input: bool = False  # likewise
    revision: int = 1  # likewise

    @property
    def free(self) -> bool:
        return self.ready and self.lent is None and self.booked is None

    @property
    def failing(self) -> bool:
        """Whether the agent has crashed or cannot start, as opposed to starting normally."""
        return bool(self.problem) and self.problem_code not in (Code.AGENT_STARTING, Code.AGENT_RESTARTING)

    @property
    def run(self) -> Run | None:
        return None if self.lent is None else self.lent.run

    @property
    def state(self) -> results.AgentState:
        """The agent's state as a single word, for display."""
        if self.lent is not None:
            return "leased" if self.lent.run is None else "busy"
        if self.ready:
            return "free" if self.booked is None else "booked"
        return "busy" if self.worked and not self.problem else "starting"  # busy: it is stopping a cancelled run


@dataclass(slots=True, eq=False)
class LentLease:
    """A lease, as its lender sees it."""

    lease: Lease
    agent: Agent
    borrower: PeerId
    ends: Instant
    state: LentState | None = None
    run: Run | None = None
    last_run: str = ""  # the name of the run that ended last
    decision: bytes | None = None  # the queens' decision that allocated it to the borrower
    budget_milli: int | None = None  # from the lease request
    backlog: dict[str, TaskOrder] = field(default_factory=dict)  # by the name of the run, the oldest first
    room: int = 0  # the size limit of the backlog, as the last result announced
    waited: int = 0  # time spent waiting for the borrower's answers; `ends` was extended by it
    booking: bytes | None = None  # the booking that it was granted for
    yields: Instant | None = None  # from this time a booking may claim its agent; a run continues until then
    context: str = ""  # from the lease request
    priority: int = 1  # from the lease request, as an index into PRIORITIES
    caller: PeerId | None = None  # if this node leases its own agent for a hosted agent's caller, that caller

    @property
    def payer(self) -> PeerId:
        """The node whose quota and limits apply, and whose tasks may share a process with this one."""
        return self.caller or self.borrower

    @property
    def promised(self) -> Instant:
        """The time until which the lease is guaranteed. This is the end time that was reported to the borrower."""
        return self.ends if self.yields is None else self.yields

    @property
    def stops_by(self) -> Instant:
        """The time at which the lease is closed, even if the runtime has not reported the end of its run."""
        return self.ends + STOP_GRACE if self.run is not None and self.run.started else self.ends

    def left_s(self, now: Instant) -> int:
        """Return the seconds until the lease ends, rounded up, and at least one."""
        return max(1, -((now - self.ends) // SECOND))


@dataclass(slots=True, eq=False)
class Run:
    """One attempt at a task, on one agent."""

    order: TaskOrder
    lent: LentLease
    pool: Pool  # as it was configured when the run arrived
    key: str  # as the agent sees it
    confined: bool = False  # its agent has had access to a lender's project
    awaited: int = 0  # directories that have not arrived
    started: bool = False
    checkpoint: bytes | None = None  # the checkpoint from another node that it resumes from
    moved: TaskMoved | None = None  # the message that tells the borrower of the move
    spent_before: Usage = NO_USAGE  # at other nodes
    spent: Usage = NO_USAGE  # at this node
    permille: int = 0
    note: str = ""
    row: results.RecentRun | None = None  # in the list of recent runs
    admitted: Instant = 0
    entry: int = 0  # its number in the lender's history; 0: it has none
    saved: list[Checkpoint] = field(default_factory=list)  # its latest checkpoints, which the borrower may fetch
    saves_progress: bool = False  # its borrower receives checkpoints even though its agent is not a coding agent
    edits: dict[str, tuple[int, int]] = field(default_factory=dict)  # the lines added and removed so far, by path
    checking: bool = False
    is_stopping: bool = False  # its borrower has cancelled it, or its lease is over
    has_history: bool = False  # its agent has written or read a history at this node
    session_state: bytes = b""  # from its order, until it starts. A run that has moved or resumes must ask again
    preface: int = 0  # bytes of instructions for the agent that this node has put before the input
    release: str = ""  # that of its agent, once it has started
    schema: bytes | None = None  # the hash of its agent's schema. Until it starts: `began` for `why_unfit`
    warning: str = ""  # about its input
    steps: tuple[RunningStep, ...] = ()  # as the agent has reported them at `steps_at`
    steps_at: Instant = 0

    @property
    def borrower(self) -> PeerId:
        return self.lent.borrower

    @property
    def payer(self) -> PeerId:
        return self.lent.payer

    @property
    def name(self) -> str:
        return run_name(self.borrower, self.order.run)

    @property
    def usage(self) -> Usage:
        return self.spent_before + self.spent

    @property
    def limits(self) -> Limits:
        """The amount that the run may spend on this node: the task's limits minus its usage at earlier lenders."""
        return Allowance(self.order.max_tokens, self.order.max_micro_usd).after(self.spent_before)

    @property
    def allowed(self) -> Limits:
        """The part of the run's budget (`limits`) that the borrower has authorized so far."""
        return (self.order.allowance or Allowance()).after(self.spent_before)


class Arriving(NamedTuple):
    """A run or conversation that is migrating to this node, with callbacks for its lifecycle events.

    It is tracked from MOVE_REQUEST until the run ends.
    """

    borrower: PeerId
    conversation: str
    wanted: Call  # called when the borrower asks for it here
    ended: Call
    left: Callable[[], None]  # called when it moves to another node


class Roster:
    """The lender's in-memory state: pools, agents, leases and runs."""

    def __init__(self, context: Context, is_calling: Callable[[Run], bool]) -> None:
        self._context = context
        self.pools: dict[str, Pool] = {}  # by type
        self.blocked: tuple[str, ...] = ()  # swarm names and IDs
        self.fleet_namespace = b""  # of the idempotency keys of shared tasks; empty until a leader announces it
        self.agents: dict[str, Agent] = {}  # retired ones too: they keep their epoch
        self.leases: dict[bytes, LentLease] = {}
        self.runs: dict[str, Run] = {}
        self.stopping: dict[str, tuple[PeerId, str]] = {}  # runs without a lease: their borrower and conversation
        self.arriving: dict[bytes, Arriving] = {}  # by lease
        self.forwarding: dict[tuple[PeerId, bytes], PeerId] = {}  # (borrower, lease): where its agent has moved
        self.declared_hosted: dict[str, bool | None] = {}  # by type: what its last agent to start declared
        self.revisions: dict[str, int] = {}  # by type: that of its newest code
        self.commits: dict[str, str] = {}  # of the pools' projects, by type
        self.schemas = PublishedSchemas()
        self.booked: list[Agent] = []  # the agents that are set aside for bookings
        self.shared = SharedProcesses(self.booked, is_calling)
        self.unshared_leases: dict[bytes, LentLease] = {}  # the leases on agents that have their own process
        self._retired: list[Agent] = []
        self._runs_begun = 0
        self.configure(config_of(context).agents, config_of(context).blocked)

    def configure(self, pools: Iterable[Pool], blocked: Iterable[str] = ()) -> None:
        """Apply the configured pools and blocked swarms."""
        before, self.pools = self.pools, {pool.type: pool for pool in pools}
        self.blocked = tuple(sorted(set(blocked).union(*(pool.blocked for pool in self.pools.values()))))
        self.schemas.reconfigure(before, self.pools)
        wanted = {name: pool for pool in self.pools.values() for name in pool.agents()}
        for name, pool in wanted.items():
            self.agents.setdefault(name, Agent(name, pool)).pool = pool
        for agent in self.agents.values():
            agent.retired = agent.name not in wanted
            agent.ready &= not agent.retired
        self._retired = [agent for agent in self.agents.values() if agent.retired]
        self.shared.configure(
            map(self.agents.__getitem__, wanted), lambda agent: agent.lent and self.swarm_key(agent.lent.payer)
        )
        self.unshared_leases = {id_: one for id_, one in self.leases.items() if not self.shared.process_of(one.agent)}

    def swarm_key(self, peer: PeerId) -> Borrower:
        """Return what identifies a borrower to a shared process: its swarm, or the node if it is not a member."""
        return self._context.swarm_behind(peer) or peer

    def is_hosted(self, pool: Pool) -> bool:
        return bool(pool.hosted or self.declared_hosted.get(pool.type))

    def lacks_hosting(self, pool: Pool) -> bool:
        """Return True if neither a pool nor its agent has said whether it is hosted, although it could be."""
        return pool.lacks_hosting and self.declared_hosted.get(pool.type) is None

    def namespace_of(self, peer: PeerId) -> bytes:
        """Return what distinguishes the keys of a borrower from those of all others. It is empty if unknown."""
        return self.fleet_namespace if peer == FLEET_PEER else self._context.swarm_behind(peer) or b""

    def commit_of(self, pool: Pool) -> str:
        """Return the last known commit of a pool's project, or "" if the pool has no project."""
        return self.commits.get(pool.type, "") if pool.project else ""

    def declare(self, type_: str, schema: bytes, revision: int, out: Outbox) -> bool:
        """Record the schema and the revision of a pool's code. Return True if either has changed."""
        before, self.revisions[type_] = self.revisions.get(type_, 1), revision
        return self.schemas.publish(type_, schema, out) or before != revision

    def schema_hash(self, pool: Pool) -> bytes | None:
        """Return a pool's `Offer.schema`."""
        if pool.mode is not Mode.LINES:
            return b""
        return next(iter(self.schemas.honored(pool.type)), None)

    def present(self) -> list[Agent]:
        """Return the configured agents, and retired ones that are still finishing a run."""
        return [agent for agent in self.agents.values() if not agent.retired or agent.run is not None]

    def count_present(self) -> int:
        """Return the length of `present` without listing the agents."""
        return len(self.agents) - sum(agent.run is None for agent in self._retired)

    def of_type(self, type_: str) -> list[Agent]:
        """Return a pool's configured agents."""
        return [agent for agent in self.agents.values() if agent.pool.type == type_ and not agent.retired]

    def free(self, type_: str, borrower: PeerId, conversation: str) -> list[Agent]:
        """Return a pool's free agents, best first.

        An agent whose last run belonged to this conversation comes first, followed by the agents that have been
        unused the longest.
        """
        free = (agent for agent in self.of_type(type_) if agent.free)
        return sorted(free, key=lambda agent: (agent.conversation != (borrower, conversation), agent.used))

    def leasable(self, pool: Pool, borrower: PeerId, conversation: str, room: int, now: Instant) -> Iterable[Agent]:
        """Return the free agents that a borrower may lease if it has `room` for that many more processes."""
        if pool.concurrency > 1:
            return self.shared.free(pool.type, self.swarm_key(borrower), now, room)
        return self.free(pool.type, borrower, conversation)[: max(0, room)]

    def disk_limit(self, type_: str) -> int:
        """Return the size limit, in bytes, for a directory that is sent to a pool."""
        pool = self.pools.get(type_)
        return pool.disk_mib * MIB if pool is not None and pool.disk_mib else MAX_SIZE

    def is_borrower(self, peer: PeerId, lease: bytes) -> bool:
        """Return True if `peer` holds this lease. A lease that is only reserved for a move does not count."""
        lent = self.leases.get(lease)
        return lent is not None and lent.borrower == peer and lent.state is not LentState.RESERVED

    def turn_of(self, borrower: PeerId, conversation: str) -> Run | None:
        """Return the run that is currently working on a conversation."""
        runs = (run for run in self.runs.values() if run.order.conversation == conversation)
        return next((run for run in runs if self._same(run.borrower, borrower)), None)

    def has_turn(self, borrower: PeerId, conversation: str) -> bool:
        """Return True while a run is working on a conversation or is still saving its work."""
        stops = any(id_ == conversation and self._same(peer, borrower) for peer, id_ in self.stopping.values())
        return stops or self.turn_of(borrower, conversation) is not None

    def _same(self, borrower: PeerId, other: PeerId) -> bool:
        return self._context.successor_of(borrower) == self._context.successor_of(other)

    def open(self, lent: LentLease, state: LentState, out: Outbox, now: Instant = 0) -> None:
        lent.agent.lent = self.leases[lent.lease.id] = lent
        if self.shared.process_of(lent.agent) is None:
            self.unshared_leases[lent.lease.id] = lent
        self.shared.occupy(lent.agent, self.swarm_key(lent.payer), now)
        self._step(lent, state, "", out)

    def occupy(self, run: Run, out: Outbox) -> None:
        """Assign a run to its lease, and mark the lease as busy."""
        run.lent.run = self.runs[run.name] = run
        self._runs_begun += 1
        agent, stays_warm = run.lent.agent, run.pool.coding_agent and run.pool.warm_s and run.order.conversation
        agent.conversation = (run.borrower, run.order.conversation) if stays_warm else None
        agent.used = self._runs_begun if stays_warm else 0
        self._step(run.lent, LentState.BUSY, "", out)

    def vacate(self, run: Run, why: str, out: Outbox) -> None:
        """Remove an ended run from its lease, and mark the lease as idle."""
        self._step(run.lent, LentState.IDLE, why, out)
        del self.runs[run.name]
        run.lent.run = None

    def close(self, lent: LentLease, state: LentState, why: str, out: Outbox) -> None:
        """Remove a lease and its run from the roster, and free the agent."""
        self._step(lent, state, why, out)
        del self.leases[lent.lease.id]
        if lent.run is not None:
            del self.runs[lent.run.name]
        lent.run = lent.agent.lent = None
        self.unshared_leases.pop(lent.lease.id, None)
        self.shared.update(lent.agent)

    def _step(self, lent: LentLease, state: LentState, why: str, out: Outbox) -> None:
        lent.state = LEASES.step(
            lent.lease.id.hex(),
            lent.state,
            state,
            out,
            agent=lent.agent.name,
            borrower=self._context.name_of_peer(lent.borrower),
            task=None if lent.run is None else lent.run.order.task,
            why=why or None,
            **({"side": "both"} if lent.borrower == self._context.me.peer else {}),
        )


def run_name(borrower: PeerId, run: str) -> str:
    """Return the name that this node and its runtime use for a run. It is unique across borrowers."""
    return f"{run}@{borrower}"


def borrower_of(name: str) -> PeerId:
    """Extract the borrower from a name created by `run_name`."""
    return PeerId(name.rpartition("@")[2])


def task_in(run: str) -> str:
    """Extract the task ID from a run name. Borrowers start every run name with the task ID."""
    return run.partition(".")[0]
