"""Injected bugs that break the guarantees of reviews."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from chaos.canaries.catalog import canary
from chaos.canaries.patching import plant
from chaos.scenarios.actions import Crash, Judge, Start, Step, Verdict
from chaos.simulator.host import Running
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

REVIEWED = (  # a change is sent back; the owner's node is killed during `git branch`
    Step(at_ms=4_000, host="s1", name="api", other="s2"),
    Step(at_ms=4_500, host="s1", name="client", other="s2", after=("api",)),
    Judge(at_ms=7_000, host="s2", verdict=Verdict.SEND_BACK),
    Judge(at_ms=11_000, host="s2"),
    Crash(at_ms=11_400, host="s2"),
    Start(at_ms=12_000, host="s2"),
)


@canary(
    "sent-back-counts",
    "a plan step starts even though the reviewer sent back the change that it depends on",
    owners=("s2",),
    plot=REVIEWED,
)
def sent_back_counts(process: Running) -> None:
    """Injected bug: a plan step starts even though the change that it depends on was sent back, not accepted."""

    def outcomes(dependencies: Dependencies, task: Task) -> list[Task]:
        turns = Dependencies._outcomes(dependencies, task)
        return [replace(turn, review=None) if turn.review and turn.review.revising else turn for turn in turns]

    plant(process.node.services.find(Dependencies)._outcomes, outcomes)


REVISED = (  # a change is sent back twice, and then a cancellation crosses its acceptance
    Step(at_ms=4_000, host="s1", name="api", other="s2", max_tokens=100_000),
    Judge(at_ms=7_000, host="s2", verdict=Verdict.SEND_BACK),
    Judge(at_ms=8_000, host="s2", verdict=Verdict.SEND_BACK),
    Judge(at_ms=14_000, host="s2", cancel_ms=0),
)


@canary(
    "revision-paid-twice",
    "a requester is charged for the same revision each time it is reported",
    owners=("s2",),
    plot=REVISED,
)
def revision_paid_twice(process: Running) -> None:
    """Injected bug: a requester is charged more than once for the same revisions of a change.

    Each usage report contains a running total. The requester adds the whole total to its cost, instead of only the
    increase since the previous report.
    """

    def apply(reports: RequestReports, task: Task, *arguments: Any) -> None:
        task.review = task.review and replace(task.review, revisions_usage=NO_USAGE)
        RequestReports._apply(reports, task, *arguments)

    plant(process.node.services.find(RequestReports)._apply, apply)


@canary(
    "cancellation-wins",
    "a requester ignores an acceptance that was sent before its cancellation arrived",
    owners=("s2",),
    plot=REVISED,
)
def cancellation_wins(process: Running) -> None:
    """Injected bug: a requester treats its cancellation of a change request as final.

    It therefore ignores a decision that the project's owner made before the cancellation arrived.
    """
    requests = process.node.services.find(SentRequests)

    def take(reviews: AskedReviews, task: Task, decision: ReviewDecision, *arguments: Any) -> None:
        if requests.is_withdrawn(task):
            decision = ReviewDecision(decision.review, decision.task, ReviewState.WITHDRAWN)
        AskedReviews.take(reviews, task, decision, *arguments)

    plant(process.node.services.find(AskedReviews).take, take)


@canary(
    "branch-before-record",
    "an acceptance is persisted only after its branch is created",
    owners=("s2",),
    plot=REVIEWED,
)
def branch_before_record(process: Running) -> None:
    """Injected bug: a project owner's node creates the git branch before it has persisted the review's acceptance."""

    def save(reviews: Reviews, review: Review, out: Outbox) -> None:
        Reviews._save(reviews, review, Outbox() if review.state is ReviewState.ACCEPTING else out)

    plant(process.node.services.find(Reviews)._save, save)
