"""The notices that tell the borrower's services about leases, moves and clients."""

from __future__ import annotations

from msgspec import Struct

from mesh.protocol.work.borrower.lease import BorrowedLease, Request
from mesh.protocol.work.borrower.task import Task
from mesh.protocol.work.messages import LeaseRefusal
from wire.ids import PeerId
from zenmesh import results


class Granted(Struct, frozen=True):
    """A lender gave these agents. The service that asked uses, holds or releases each of them at once."""

    request: Request
    leases: list[BorrowedLease]


class Declined(Struct, frozen=True):
    """A lender refused, or did not answer."""

    request: Request
    why: str
    refusal: LeaseRefusal | None = None


class OffersChanged(Struct, frozen=True):
    """A lender sent new offers."""


class AgentsMayBeFree(Struct, frozen=True):
    """Waiting tasks may get an agent now, although no offer changed."""


class ForecastChanged(Struct, frozen=True):
    """Waiting tasks may expect an agent at another time."""


class TaskBlocked(Struct, frozen=True):
    """A task waits for earlier tasks."""

    task: Task


class TaskCompares(Struct, frozen=True):
    """A task that compares results is ready. It needs no agent."""

    task: Task


class CheckSubmitted(Struct, frozen=True):
    """The user wants to try a project's commands in the built-in pool, which may not run yet."""

    task: Task


class TaskCharged(Struct, frozen=True):
    """The usage of another task, such as a draft, was added to this one. It may have ended long ago."""

    task: Task


class TaskEnded(Struct, frozen=True):
    """A task has ended, in any state."""

    task: Task


class TaskAsks(Struct, frozen=True):
    """The agent of a task has put a question or a plan to the user."""

    task: Task


class PlanEnded(Struct, frozen=True):
    """The last step of a plan has ended. `summary` is the plan's row in a list."""

    summary: results.PlanSummary


class Consented(Struct, frozen=True):
    """The user has answered `text`, a question of this node."""

    task: Task
    text: str
    yes: bool


class TaskReviewed(Struct, frozen=True):
    """The review of a task's change has ended. The task may have been removed."""

    task: str
    is_new: bool = False  # the task has just got this decision


class LeaseLost(Struct, frozen=True):
    """A lease has ended unexpectedly, and its runs are lost."""

    lease: BorrowedLease
    why: str


class LeaseMoved(Struct, frozen=True):
    """The lender says that the run goes on at another node. `Borrowing.adopt` follows it there."""

    lease: BorrowedLease
    to: PeerId


class RunMoved(Struct, frozen=True):
    """The run of this task has arrived at another lender."""

    task: Task


class Attached(Struct, frozen=True):
    """A client that can answer questions waits up to `wait_s` for the events of this task."""

    task: Task
    wait_s: int


class TasksRemoved(Struct, frozen=True):
    """The user has removed these tasks. Records that quote them must be rewritten before the next compaction."""

    tasks: frozenset[str]


class TasksHandedOver(Struct, frozen=True):
    """A replaced queen has handed over tasks that had ended at her."""
