"""Internal notices that inform the borrower's services about leases, moves and clients."""

from __future__ import annotations

from msgspec import Struct

from lending.protocol.borrower.leases.lease import BorrowedLease, Request
from lending.protocol.borrower.records.task import Task
from lending.protocol.messages.task_messages import LeaseRefusal
from wire.ids import PeerId
from zenmesh import results


class Granted(Struct, frozen=True):
    """A lender granted these agents. The requesting service must use, hold or release each lease immediately."""

    request: Request
    leases: list[BorrowedLease]


class Declined(Struct, frozen=True):
    """Reports that a lender refused a lease request, or did not respond to it."""

    request: Request
    why: str
    refusal: LeaseRefusal | None = None


class OffersChanged(Struct, frozen=True):
    """A lender sent new offers."""


class AgentsMayBeFree(Struct, frozen=True):
    """An agent may have become available for waiting tasks, although no offer changed."""


class ForecastChanged(Struct, frozen=True):
    """The expected start time of queued tasks may have changed."""


class TaskNotice(Struct, frozen=True):
    """The base class of the notices about one task."""

    task: Task


class TaskBlocked(TaskNotice, frozen=True):
    """A task is waiting for its dependencies."""


class TaskCompares(TaskNotice, frozen=True):
    """A task that compares other tasks' results is ready to start. Such a task needs no agent."""


class CheckSubmitted(TaskNotice, frozen=True):
    """The user submitted a trial run of a project's setup and check commands.

    The built-in pool for trial runs must now be started, unless it is already running.
    """


class TaskCharged(TaskNotice, frozen=True):
    """Reports that another task's usage was charged to `task`, for example the usage of a change request.

    `task` may have ended long ago.
    """


class TaskEnded(TaskNotice, frozen=True):
    """A task has ended, in any state."""


class TaskAsks(TaskNotice, frozen=True):
    """A task's agent is waiting for the user to answer a question or approve a plan."""


class HandlersRegistered(TaskNotice, frozen=True):
    """A task's worker has reported that it has `on_cancel` handlers. The task may have ended already."""


class RunStopped(TaskNotice, frozen=True):
    """The lender has confirmed that the last run of an ended task is no longer executing."""


class TaskSuspended(TaskNotice, frozen=True):
    """A task has given up its slot. `questions` holds the names of the questions that it is waiting for."""

    questions: tuple[str, ...]


class PlanEnded(Struct, frozen=True):
    """The last step of a plan has ended. `summary` is the plan's entry in the plan list."""

    summary: results.PlanSummary


class Consented(TaskNotice, frozen=True):
    """The user has answered a confirmation question from this node. `text` is the question."""

    text: str
    yes: bool


class TaskReviewed(Struct, frozen=True):
    """The review of a task's change has ended. The task may have been removed."""

    task: str
    is_new: bool = False  # the task has only just received this decision


class LeaseLost(Struct, frozen=True):
    """A lease has ended unexpectedly, and its runs are lost."""

    lease: BorrowedLease
    why: str


class LeaseMoved(Struct, frozen=True):
    """The lender reports that a run has migrated to the node `to`.

    Call `Borrowing.adopt` to track it on that node.
    """

    lease: BorrowedLease
    to: PeerId


class RunMoved(TaskNotice, frozen=True):
    """This task's run has migrated to another lender."""


class Attached(TaskNotice, frozen=True):
    """An interactive client has attached to this task, and can answer the agent's questions.

    The client waits up to `wait_s` seconds for the task's events.
    """

    wait_s: int


class TasksRemoved(Struct, frozen=True):
    """The user has removed these tasks.

    Records that contain text from the tasks must be rewritten before the next compaction.
    """

    tasks: frozenset[str]


class OwnerAsks(TaskNotice, frozen=True):
    """The owner of a failed task's hosted agent has rerun the request, which now has a question for this node."""


class ChangeRequested(TaskNotice, frozen=True):
    """A task has been identified as a change request to another project, or as a later turn of such a request."""


class OutcomesUsed(Struct, frozen=True):
    """The user has received or dismissed the outcomes of these tasks' change requests."""

    tasks: tuple[str, ...]


class StepsDropped(Struct, frozen=True):
    """A plan no longer needs the changes that these tasks submitted for review.

    The plan therefore stops reserving budget for revising those changes.
    """

    tasks: tuple[str, ...]
