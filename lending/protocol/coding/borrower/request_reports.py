"""Handles REQUEST_REPORT messages, which report how a project owner's node revised a change, and at what cost.

A revision updates the original task instead of creating a new one, so a change request keeps its task ID. Reports
contain cumulative costs, and the task stores how much it has already been charged. A repeated or delayed report
therefore never causes a double charge.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from msgspec.structs import replace

from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.notices import TaskReviewed
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.reports import Reports, is_json
from lending.protocol.coding.borrower.reviews import AskedReviews
from lending.protocol.coding.borrower.sent_requests import SentRequests
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.common.task_events import Reviewed, escaped
from lending.protocol.costs.spending import NO_USAGE
from lending.protocol.costs.usage import Ledger
from lending.protocol.messages.request_messages import ReportedReview, RequestAck, RequestReport
from lending.protocol.messages.senders import Sender, guarded
from lending.protocol.messages.task_messages import DECIDED, ReviewState
from mesh.protocol.core.direct import Heard
from mesh.protocol.core.service import Inbound
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MessageType


class RequestReports(TaskService):
    """Handles REQUEST_REPORT messages."""

    def __init__(
        self, borrower: BorrowerState, ledger: Ledger, reports: Reports, reviews: AskedReviews, requests: SentRequests
    ) -> None:
        super().__init__(borrower)
        self._ledger = ledger
        self._reports = reports
        self._reviews = reviews
        self._requests = requests

    def messages(self) -> Mapping[MessageType, Inbound]:
        kind = MessageType.REQUEST_REPORT
        heard, parties = {kind: Heard(RequestReport, self._on_report)}, {Sender.REVIEW_LENDER: self._is_owner}
        return self._direct.table(guarded(self._context, heard, parties, {kind: self._turn_away}))

    def _is_owner(self, peer: PeerId, report: RequestReport) -> bool:
        with suppress(StoreError):
            return any(_belongs(turn, peer, report) for turn in self._requests.turns(report.request))
        return False

    def _turn_away(self, peer: PeerId, report: RequestReport, now: Instant, out: Outbox) -> None:
        """Acknowledge and drop a report about an unknown change request."""
        self._requests.confirm(peer, report, out)
        with suppress(StoreError):
            if self._store.active(report.request) is None:
                self._store.get(report.request)  # an unreadable archive is not a reason to drop the report
                self._acknowledge(peer, report, now, out)

    def _on_report(self, peer: PeerId, report: RequestReport, now: Instant, out: Outbox) -> None:
        with suppress(StoreError):  # without an acknowledgement, the owner's node resends the report
            for cost in report.runs:
                self._reports.book_run(peer, cost.run, cost.usage, now, out)
            found = report.review and self._store.get(report.review.decision.task)
            task = self._store.whole(found) if found and _belongs(found, peer, report) else None
            if task is not None and report.review is not None:
                if not task.ended:  # its result has not been processed yet
                    return
                self._apply(task, report.version, report.review, now, out)
            self._store.commit(now, out)
            self._requests.confirm(peer, report, out)
            self._acknowledge(peer, report, now, out)

    def _apply(self, task: Task, version: int, reported: ReportedReview, now: Instant, out: Outbox) -> None:
        if task.review is None and task.state is TaskState.DONE:
            return  # its result had no change, and later steps may already depend on that
        if task.review is None:  # this node gave up on the task while its result was in transit
            task.change.propose(task.lender, reported.proposal)
        assert task.review is not None, "the task must have a change under review"
        if version < task.review.version:
            return
        more, is_new = reported.usage - task.review.revisions_usage, False
        task.usage += more
        task.review = replace(task.review, version=version, revisions_usage=task.review.revisions_usage + more)
        if task.change.waits:
            is_new = self._revise(task, reported, now)
        self._store.save(task, now)
        self._tasks.budgets.charge(task, more, now, out)
        decision = reported.decision
        if task.change.waits and decision.state in DECIDED - {ReviewState.SENT_BACK, ReviewState.REPLACED}:
            self._reviews.take(task, decision, now, out)
        elif is_new or more.total:
            self._tasks.changed(task, now, out)
            out.notify(TaskReviewed(task.id, is_new=is_new and reported.revising))
        self._store.commit(now, out)
        if more != NO_USAGE:
            self._ledger.borrowed(PeerId(task.lender), task.type, more, now, out)
        is_unwanted = task.state is not TaskState.DONE or (reported.revising and self._reviews.is_dropped(task))
        if task.change.waits and is_unwanted:
            self._requests.withdraw(task, now, out)

    def _revise(self, task: Task, reported: ReportedReview, now: Instant) -> bool:
        """Update a task's open review from a report. Return True if the review has changed."""
        before = task.review
        assert before is not None, "the task must have a change under review"
        comments = tuple(map(escaped, reported.comments))
        # Each revision begins once and ends once. This also limits the events that an owner's node can add.
        if (len(comments), not reported.revising) <= (len(before.comments), not before.revising):
            return False
        for comment in comments[len(before.comments) :]:
            task.add_event(Reviewed(state=ReviewState.SENT_BACK.value, text=comment))
        if not reported.revising:
            task.add_event(Reviewed(state=ReviewState.WAITING.value))
        if reported.proposal.review != before.id:
            task.change.propose(before.lender, reported.proposal)
            task.check = reported.check
            if reported.answer is not None and is_json(reported.answer):
                task.value, task.output, task.output_files, task.exact = reported.answer, None, None, True
        assert task.review is not None, "the task must have a change under review"
        task.review = replace(
            task.review,
            version=before.version,
            revisions_usage=before.revisions_usage,
            revising=reported.revising,
            comments=comments,
            comment=comments[-1] if comments and reported.revising else "",
            note=escaped(reported.note),
            expires_ms=reported.proposal.expires_ms,
            updated_ms=self._context.wall_ms(now),
        )
        return True

    def _acknowledge(self, peer: PeerId, report: RequestReport, now: Instant, out: Outbox) -> None:
        self._direct.send(peer, MessageType.REQUEST_ACK, RequestAck(report.request, report.version), now, out)


def _belongs(task: Task, peer: PeerId, report: RequestReport) -> bool:
    """Return True if `task` is a turn of the change request in `report`, and `peer` is the task's lender."""
    return task.change.is_request and (task.change.request_id, task.lender) == (report.request, peer)
