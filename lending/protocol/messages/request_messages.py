"""Messages that keep both sides of a change request in agreement, and the states that a request can have.

    requester                                   owner
      │ TASK ────────────────────────────────► │  the request, with its limits and the number of revisions allowed
      │ ◄────────────────────────  TASK_RESULT │  the first change
      │ ◄─────────────────────  REQUEST_REPORT │  revisions and cost; repeated until REQUEST_ACK
      │ REQUEST_CANCEL ──────────────────────► │  repeated until a report confirms it
      │ ◄────────────────────  REVIEW_DECISION │

A change request is a conversation with an agent that works on its lender's project. The request ID is the
conversation ID in TASK. The owner's node decides the request's state. A report contains the whole state and total
costs, so a requester that has missed any number of reports needs only the latest one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from msgspec import Meta, Struct

from lending.protocol.costs.spending import NO_USAGE, Usage
from lending.protocol.effects.agent_io import Check
from lending.protocol.messages.task_messages import (
    MAX_REVISIONS,
    Proposal,
    ReviewDecision,
    ReviewState,
    Run,
    Sentence,
)
from mesh.protocol.messages import Natural

if TYPE_CHECKING:
    from zenmesh.results import RequestState

MAX_RUNS = 20  # the newest runs whose cost a report lists
MAX_CANCELLED = 8  # the newest tasks that a cancellation lists
MAX_COMMENT = 4000  # characters of each comment in a report
MAX_ANSWER = 128 * 1024  # bytes

Tasks = Annotated[tuple[Run, ...], Meta(max_length=MAX_CANCELLED)]
Comments = Annotated[tuple[Annotated[str, Meta(max_length=MAX_COMMENT)], ...], Meta(max_length=MAX_REVISIONS)]


class RunCost(Struct, frozen=True, array_like=True):
    """The total usage of one run."""

    run: Run
    usage: Usage = NO_USAGE


class ReportedReview(Struct, frozen=True, array_like=True):
    """A change request's newest review, and details of any revisions to the reviewed change."""

    decision: ReviewDecision  # its state is `waiting` while the review is open or its change is being revised
    proposal: Proposal
    revising: bool = False
    comments: Comments = ()  # one for each time that the owner sent the task's change back
    usage: Usage = NO_USAGE  # of all revisions of the task's change
    answer: Annotated[bytes, Meta(max_length=MAX_ANSWER)] | None = None  # JSON text; None if there was no revision
    check: Check | None = None
    note: Sentence = ""  # why the last revision failed


class RequestReport(Struct, frozen=True, array_like=True):
    """The owner's current record of a change request. A report with a higher `version` replaces an earlier one."""

    request: Run
    version: Natural
    runs: Annotated[tuple[RunCost, ...], Meta(max_length=MAX_RUNS)] = ()  # the runs that the requester ordered
    cancelled: Tasks = ()  # copied from the last REQUEST_CANCEL
    review: ReportedReview | None = None
    revoked: bool = False  # copied from the last REQUEST_CANCEL


class RequestAck(Struct, frozen=True, array_like=True):
    """Acknowledges a REQUEST_REPORT: the requester has stored it durably, or does not need it."""

    request: Run
    version: Natural


class RequestCancel(Struct, frozen=True, array_like=True):
    """Asks the project owner's node to stop the given tasks of a change request.

    Each task's change is also withdrawn, unless the owner has already decided on that change.
    """

    request: Run
    tasks: Tasks
    failed: bool = False  # the last of these tasks failed, for example at its deadline. False: the user cancelled it
    revoked: bool = False  # the request's budget is no longer reserved, so the owner's node may start no revision


_OF_REVIEW: dict[ReviewState, RequestState] = {
    ReviewState.WAITING: "waiting",
    ReviewState.ACCEPTING: "waiting",
    ReviewState.ACCEPTED: "accepted",
    ReviewState.REJECTED: "rejected",
    ReviewState.SENT_BACK: "sent_back",
    ReviewState.EXPIRED: "expired",
    ReviewState.REPLACED: "unchanged",  # the newest review is replaced only if a later turn removed the change
    ReviewState.WITHDRAWN: "cancelled",
}
OPEN_STATES = ("queued", "running", "waiting", "sent_back")


def state_after(review: ReviewState) -> RequestState:
    """Map the state of a change request's newest review to the state of the request.

    The result applies only while none of the request's turns is running.
    """
    return _OF_REVIEW[review]


def with_earlier_branch(reason: str, state: RequestState, branch: str) -> str:
    """Return `reason`, with a note appended if an earlier change of the request was accepted as `branch`.

    The note is added only if the request has ended in a state other than "accepted".
    """
    if not branch or state in (*OPEN_STATES, "accepted"):
        return reason
    return "; ".join(filter(None, (reason, f"an earlier change of this request was accepted as the branch {branch}")))
