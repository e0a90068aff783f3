"""The borrower's records of a lease and of a lease request, and the states that a lease can have."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum

from msgspec import Struct

from consensus.governance.proposals import ProposalId
from lending.protocol.borrower.leases.offers import Requirements
from lending.protocol.common.transitions import Transitions
from lending.protocol.messages.task_messages import Lease
from mesh.protocol.messages import Bytes16, Natural
from mesh.protocol.outbox import Outbox
from mesh.protocol.trace import TraceKind
from wire.ids import PeerId
from wire.time import Instant


class BorrowedState(StrEnum):
    """The states of a lease at its borrower."""

    IDLE = "IDLE"
    BUSY = "BUSY"
    ENDED = "ENDED"


LEASES = Transitions[BorrowedState](
    TraceKind.LEASE,
    {
        None: (BorrowedState.IDLE,),
        BorrowedState.IDLE: (BorrowedState.BUSY, BorrowedState.ENDED),
        BorrowedState.BUSY: (BorrowedState.IDLE, BorrowedState.ENDED),
    },
)


@dataclass(frozen=True, slots=True)
class Request:
    """A LEASE_REQUEST message that this node has sent."""

    peer: PeerId
    want: Requirements
    sent: Instant
    count: int = 1
    command: int | None = None  # the request ID of the `zenmesh request` command that it serves
    decision: ProposalId | None = None  # the governance decision that allocated these agents to this swarm
    booked: bool = False  # it asks for an agent of an open booking
    context: str = ""

    @property
    def for_task(self) -> bool:
        return self.command is None and self.decision is None


class HeldLease(Struct, frozen=True, array_like=True, kw_only=True):
    """The body of a LEASE record, which stores a lease that is kept even while idle.

    An `ends_ms` of 0 means that the lease has ended.
    """

    lease: Lease
    lender: str
    type: str
    ends_ms: Natural
    decision: Bytes16 | None = None  # the decision that allocated it to this swarm
    priority: Natural = 1  # from the request, as an index into PRIORITIES


@dataclass(slots=True, eq=False)
class BorrowedLease:
    """A lease that this node holds. `run` is its current run."""

    lease: Lease
    lender: PeerId
    type: str
    granted: Instant
    renewed: Instant  # when the last renewal that was answered was sent
    asked: Instant  # when the last renewal was sent
    run: str = ""
    held: HeldLease | None = None  # set if the user or the queens requested it: it is kept when idle
    adopted: bool = False  # taken over after a restart or a migration, so its terms are unknown
    in_series: bool = False  # it was requested right after another task had ended
    state: BorrowedState | None = None
    ahead: list[str] = field(default_factory=list)  # runs that wait behind `run` at the lender
    returnable: set[str] = field(default_factory=set)  # runs sent to the backlog: they may return unstarted
    spent: bool = False  # no more tasks are assigned to it
    yields: bool = False  # after its `duration_s`, another swarm's booking may take its agent
    caller: bytes = b""  # as in the `Requirements` that it was requested for

    @property
    def runs(self) -> list[str]:
        return [self.run, *self.ahead] if self.run else []

    @property
    def priority(self) -> int:
        """The lease's priority, as requested by the user or decided by the queens."""
        return 1 if self.held is None else self.held.priority

    def drop(self, run: str) -> None:
        self.returnable.discard(run)
        if run == self.run:
            self.run = self.ahead.pop(0) if self.ahead else ""
        else:
            self.ahead.remove(run)

    def step(self, state: BorrowedState, out: Outbox, **fields: str) -> None:
        self.state = LEASES.step(self.lease.id.hex(), self.state, state, out, side="borrower", **fields)
