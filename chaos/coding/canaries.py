"""Injected bugs that break the guarantees of reviews."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from chaos.canaries.patching import plant
from chaos.simulator.rules import Rules
from lending.protocol.borrower.records.task import Task
from lending.protocol.coding.borrower.request_reports import RequestReports
from lending.protocol.coding.borrower.reviews import AskedReviews
from lending.protocol.coding.borrower.sent_requests import SentRequests
from lending.protocol.coding.lender.project.review import Review
from lending.protocol.coding.lender.project.reviews import Reviews
from lending.protocol.costs.spending import NO_USAGE
from lending.protocol.messages.task_messages import ReviewDecision, ReviewState
from lending.protocol.plans.dependencies import Dependencies
from mesh.protocol.outbox import Outbox

if TYPE_CHECKING:
    from chaos.simulator.host import Running


class SentBackCounts(Rules):
    """Injected bug: a plan step starts even though the change that it depends on was sent back, not accepted."""

    def booted(self, process: Running) -> None:
        def outcomes(dependencies: Dependencies, task: Task) -> list[Task]:
            turns = Dependencies._outcomes(dependencies, task)
            return [replace(turn, review=None) if turn.review and turn.review.revising else turn for turn in turns]

        plant(process.node.services.find(Dependencies)._outcomes, outcomes)


class RevisionPaidTwice(Rules):
    """Injected bug: a requester is charged more than once for the same revisions of a change.

    Each usage report contains a running total. The requester adds the whole total to its cost, instead of only the
    increase since the previous report.
    """

    def booted(self, process: Running) -> None:
        def apply(reports: RequestReports, task: Task, *arguments: Any) -> None:
            task.review = task.review and replace(task.review, revisions_usage=NO_USAGE)
            RequestReports._apply(reports, task, *arguments)

        plant(process.node.services.find(RequestReports)._apply, apply)


class CancellationWins(Rules):
    """Injected bug: a requester treats its cancellation of a change request as final.

    It therefore ignores a decision that the project's owner made before the cancellation arrived.
    """

    def booted(self, process: Running) -> None:
        requests = process.node.services.find(SentRequests)

        def take(reviews: AskedReviews, task: Task, decision: ReviewDecision, *arguments: Any) -> None:
            if requests.is_withdrawn(task):
                decision = ReviewDecision(decision.review, decision.task, ReviewState.WITHDRAWN)
            AskedReviews.take(reviews, task, decision, *arguments)

        plant(process.node.services.find(AskedReviews).take, take)


class BranchBeforeRecord(Rules):
    """Injected bug: a project owner's node creates the git branch before it has persisted the review's acceptance."""

    def booted(self, process: Running) -> None:
        def save(reviews: Reviews, review: Review, out: Outbox) -> None:
            Reviews._save(reviews, review, Outbox() if review.state is ReviewState.ACCEPTING else out)

        plant(process.node.services.find(Reviews)._save, save)
