"""What a local user may ask about agents, tasks and leases (see `mesh.protocol.commands` for the form of answers)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from msgspec import Meta

from consensus.governance.actions import Priority
from mesh.protocol.commands import ServiceOperation, operation

MAX_WAIT_S = 60
MAX_MOVE_S = 3600.0
PRIORITIES = tuple(Priority)  # ascending

Type = Annotated[str, Meta(min_length=1, max_length=64)]
Cost = Annotated[float, Meta(ge=0, le=1e9)]
Wait = Annotated[int, Meta(ge=0, le=MAX_WAIT_S)]
Root = Annotated[str, Meta(pattern=r"^[0-9a-f]{64}\Z")]
Id = Annotated[str, Meta(pattern=r"^[0-9a-f]{1,32}\Z")]
Period = Annotated[int, Meta(ge=1, le=30 * 24 * 3600)]


@operation("task/submit")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskSubmit(ServiceOperation):
    """Have an agent of `type` work on `input` (JSON). Answered once the task is durable, or with `wait_s` once it has
    ended or so much time has passed. A second task of the same `key` is not made: the first one is the answer,
    unless it failed or was cancelled. What it had done once is not done again."""

    type: Type
    input: bytes = b"null"
    files: Root | None = None
    want_files: bool = False
    priority: Priority = Priority.NORMAL
    budget: Cost | None = None
    key: Annotated[str, Meta(min_length=1, max_length=128)] | None = None
    lease: Id | None = None
    swarm: str | None = None
    retries: Annotated[int, Meta(ge=0, le=100)] = 0
    deadline_s: Period | None = None
    wait_s: Wait = 0

    def patience_s(self) -> float:
        return float(self.wait_s)


@operation("task/list")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskList(ServiceOperation):
    """The tasks that this node submitted, the oldest first."""


@operation("task/show")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskShow(ServiceOperation):
    """One task, by the beginning of its id."""

    task: Id


@operation("task/wait")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskWait(ServiceOperation):
    """The same, once it has ended, its `revision` is another than `seen`, or `wait_s` have passed."""

    task: Id
    seen: int | None = None
    wait_s: Wait = 30

    def patience_s(self) -> float:
        return float(self.wait_s)


@operation("task/logs")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskLogs(ServiceOperation):
    """What the agent wrote beside its answer."""

    task: Id


@operation("task/cancel")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskStop(ServiceOperation):
    """Nobody needs this task any more."""

    task: Id


@operation("agents")
@dataclass(frozen=True, slots=True, kw_only=True)
class GetAgents(ServiceOperation):
    """The agents of this node, and those that others offer it."""


@operation("leases")
@dataclass(frozen=True, slots=True, kw_only=True)
class GetLeases(ServiceOperation):
    """Agents that this node holds for longer work, and those that it lent."""


@operation("lease/request")
@dataclass(frozen=True, slots=True, kw_only=True)
class RequestAgents(ServiceOperation):
    """Hold agents of a type for a while. Answered with those that could be had: maybe fewer."""

    type: Type
    count: Annotated[int, Meta(ge=1, le=1000)] = 1
    duration_s: Period = 2 * 3600
    budget: Cost | None = None
    swarm: str | None = None


@operation("lease/release")
@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseAgent(ServiceOperation):
    """Give a held agent back, by the beginning of the lease's id."""

    lease: Id


@operation("migrate")
@dataclass(frozen=True, slots=True, kw_only=True)
class MoveAgent(ServiceOperation):
    """Have an agent of this node, which works, go on at another node. Answered at once, or with `wait` at the end."""

    agent: Type
    swarm: str | None = None
    wait: bool = False

    def patience_s(self) -> float:
        return MAX_MOVE_S if self.wait else 0.0


@operation("migrations")
@dataclass(frozen=True, slots=True, kw_only=True)
class GetMoves(ServiceOperation):
    """Agents that move away from this node, or did; or those whose id begins so."""

    move: Id | None = None


@operation("migration/cancel")
@dataclass(frozen=True, slots=True, kw_only=True)
class CancelMove(ServiceOperation):
    """The agent stays. Possible until it was handed over."""

    move: Id


@operation("migration/reclaim")
@dataclass(frozen=True, slots=True, kw_only=True)
class ReclaimMove(ServiceOperation):
    """The node that an agent was handed over to is lost for good, and will never run it."""

    move: Id


@operation("drain")
@dataclass(frozen=True, slots=True, kw_only=True)
class Drain(ServiceOperation):
    """Take no new work, and have all agents go on elsewhere. `undo`: take work again."""

    wait: bool = False
    undo: bool = False

    def patience_s(self) -> float:
        return MAX_MOVE_S if self.wait else 0.0
