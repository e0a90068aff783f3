"""Local commands for reviews, for both a project's owner and the borrower that requested a change."""

from __future__ import annotations

from lending.protocol.commands.task_commands import Id, TaskOperation, Wait
from lending.protocol.messages.task_messages import BranchName, Comment
from mesh.protocol.commands import ServiceOperation, operation

MAX_BRANCH_S = 300.0


@operation("review/list")
class ListReviews(ServiceOperation):
    """List the changes to this node's projects that are waiting for review, oldest first, without their diffs."""

    all: bool = False
    """Also list reviews that have been decided."""


@operation("review/show")
class ShowReview(ServiceOperation):
    """Return one review. The change under review is immutable."""

    review: Id
    """The review ID or the request ID, or a prefix of either."""


@operation("review/accept")
class AcceptReview(ServiceOperation):
    """Accept a change and create a branch for it. Returns once the branch exists. This operation is idempotent."""

    review: Id
    """The review ID or the request ID, or a prefix of either."""
    branch: BranchName | None = None
    """The name of the new branch. If null, `zenmesh/SWARM-ID`."""
    comment: Comment | None = None
    """A comment for the borrower."""
    inert: bool = False
    """Insert zero-width spaces in commit messages, so that they cannot mention users or close issues."""

    def patience_s(self) -> float:
        return MAX_BRANCH_S


@operation("review/reject")
class RejectReview(ServiceOperation):
    """Reject a change. The borrower's tasks that depend on it are stopped."""

    review: Id
    """The review ID or the request ID, or a prefix of either."""
    comment: Comment | None = None
    """An explanation for the borrower."""


@operation("review/send-back")
class SendReviewBack(ServiceOperation):
    """Send a change back to the agent for more work."""

    review: Id
    """The review ID or the request ID, or a prefix of either."""
    comment: Comment
    """What the agent should change. This becomes the agent's next prompt."""


@operation("task/review")
class TaskReview(TaskOperation):
    """Return the review status of a task's change."""

    follow: bool = True
    """If the change was sent back, wait for its revision. If a later turn has continued it, report that turn."""
    wait_s: Wait = 0
    """How long to wait for the owner's decision, in seconds."""


@operation("request/sent")
class ListSentRequests(ServiceOperation):
    """List the changes that this node has requested and that are open or in its inbox, oldest first."""

    all: bool = False
    """Also list the requests that have ended and left the inbox."""
    request: Id | None = None
    """Only return the request with this ID or ID prefix, regardless of its state."""


@operation("request/received")
class ListReceivedRequests(ServiceOperation):
    """List the open change requests to this node's projects, oldest first."""

    all: bool = False
    """Also list the requests that have ended."""
