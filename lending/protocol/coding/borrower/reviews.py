"""The borrower's side of reviews: delivers the owner's decision to the task that requested the change.

    TASK_RESULT with a proposal ──► DONE, awaiting review ──REVIEW_DECISION──► on disk ──► REVIEW_ACK

When the owner sends a change back, the owner's node normally runs the revision itself (`request_reports.py`). The
owner's node sends the decision `sent_back` only if the task allowed no revisions. This node then submits the owner's
comment as the next turn. That turn may spend only the task's remaining budget (`Submission.next_turn`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

from msgspec import Struct

from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.notices import OutcomesUsed, TaskEnded, TaskReviewed
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.records.views.review import judged_turn
from lending.protocol.coding.borrower.steering import Steering
from lending.protocol.commands.review_commands import TaskReview
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.common.task_events import Reviewed
from lending.protocol.costs.spending import NO_USAGE
from lending.protocol.effects.archive_io import Search
from lending.protocol.messages.senders import Sender, guarded
from lending.protocol.messages.task_messages import DECIDED, ReviewAck, ReviewDecision, ReviewState
from mesh.protocol.commands import FailureKind
from mesh.protocol.core.direct import Heard
from mesh.protocol.core.notices import Departed
from mesh.protocol.core.service import Inbound, OnCommand, OnNotice
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.ids import PeerId
from wire.time import SECOND, Instant
from wire.types import MessageType
from zenmesh import results

UNWANTED = "the borrower cancelled or removed the task"


class AskedReviews(TaskService):
    """Handles REVIEW_DECISION messages and the `task/review` operation."""

    def __init__(self, borrower: BorrowerState, steering: Steering, is_dropped: Callable[[Task], bool]) -> None:
        super().__init__(borrower)
        self._steering = steering
        self.is_dropped = is_dropped  # returns whether a task's change is no longer wanted
        self._waiting: dict[int, TaskReview] = {}  # by request

    def messages(self) -> Mapping[MessageType, Inbound]:
        kind = MessageType.REVIEW_DECISION
        heard, parties = {kind: Heard(ReviewDecision, self._on_decision)}, {Sender.REVIEW_LENDER: self._has_review}
        return self._direct.table(guarded(self._context, heard, parties, {kind: self._turn_away}))

    def commands(self) -> Mapping[type, OnCommand]:
        return {TaskReview: refusable(self._show)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {
            TaskEnded: self._on_news,
            TaskReviewed: self._on_news,
            Departed: self._on_departed,
        }

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Recheck the pending `task/review` requests, because a project's owner may have left the federation."""
        self._on_news(None, now, out)

    # decisions of the owner

    def _has_review(self, peer: PeerId, decision: ReviewDecision) -> bool:
        with suppress(StoreError):
            task = self._store.get(decision.task)
            review = task and task.review
            return review is not None and (review.lender, review.id) == (peer, decision.review)
        return False

    def _turn_away(self, peer: PeerId, decision: ReviewDecision, now: Instant, out: Outbox) -> None:
        """Handle a decision about a review that this node does not know: acknowledge the decision and drop it."""
        with suppress(StoreError):
            if (task := self._store.get(decision.task)) is None or task.ended:
                self._store.commit(now, out)
                self._direct.send(peer, MessageType.REVIEW_ACK, ReviewAck(decision.review, UNWANTED), now, out)
                out.notify(TaskReviewed(decision.task))

    def _on_decision(self, peer: PeerId, decision: ReviewDecision, now: Instant, out: Outbox) -> None:
        if decision.state not in DECIDED:
            return
        with suppress(StoreError, Refused):  # without an answer, the lender resends it
            task = self._answers.whole(self._answers.find(decision.task))
            assert task.review is not None, "a task must have a review before a review decision arrives for it"
            if task.change.waits:
                self.take(task, decision, now, out)
            self._store.commit(now, out)
            self._direct.send(peer, MessageType.REVIEW_ACK, ReviewAck(decision.review, task.review.note), now, out)

    def take(self, task: Task, decision: ReviewDecision, now: Instant, out: Outbox, note: str = "") -> None:
        """Record the project owner's decision on a task's change.

        Raises Refused if the decision requires another turn and the queue currently has no room for it.
        """
        turn = self._store.get(decision.next_task)
        if decision.state == ReviewState.SENT_BACK:
            try:
                if self.is_dropped(task):
                    raise Refused(FailureKind.REJECTED, "the borrower no longer needs this change")
                turn = self._steering.send_back(task, decision.comment, now, out)
            except Refused as refused:
                if refused.failure.retry_after_s is not None:
                    raise
                turn, note = None, f"no new turn was started: {refused}"
        review = task.change.decide(decision, note, self._context.wall_ms(now))
        task.add_event(Reviewed(state=review.shown_state.value, text=review.comment, branch=review.branch))
        self._store.save(task, now)
        self._tasks.budgets.charge(task, NO_USAGE, now, out)
        if turn is not None:
            self._link(task, turn, now)
        self._tasks.changed(task, now, out)
        out.notify(TaskReviewed(task.id, is_new=True))

    def _link(self, task: Task, turn: Task, now: Instant) -> None:
        """Append `turn` to the chain of turns that follow `task`.

        Does nothing unless `turn` is a later turn of the same conversation. This is checked because the turn's ID
        comes from the lender, which could name any task.
        """
        last = self._store.whole(self._store.with_next_turns(task)[-1])
        if last and last.ended and turn.conversation == task.conversation and turn.number > last.number:
            last.next_turn = turn.id
            self._store.save(last, now)

    def _on_departed(self, departed: Departed, now: Instant, out: Outbox) -> None:
        """Mark open reviews as expired when the project's owner has left the federation.

        The owner's node deletes these reviews, so it will never send a decision.
        """
        note = f"{self._context.me.name if self._context.is_out() else departed.name} has left the federation"
        with suppress(StoreError, Refused):  # on failure, `_may_change` still treats the reviews as closed
            for task in self._store.search(Search(swarm=departed.name, state=TaskState.DONE), 1 << 62):
                if task.is_open and task.review is not None and task.review.lender in departed.peers:
                    expired = ReviewDecision(task.review.id, task.id, ReviewState.EXPIRED)
                    self.take(self._answers.whole(task), expired, now, out, note)
        self._store.commit(now, out)

    # user commands

    def _show(self, request_id: int, operation: TaskReview, now: Instant, out: Outbox) -> None:
        self._waiting[request_id] = operation
        self._context.timers.set(
            ("review", request_id), now + operation.wait_s * SECOND, partial(self._answer, request_id)
        )
        if not (operation.wait_s and self._is_open(operation)):
            self._answer(request_id, now, out)

    def _on_news(self, notice: TaskEnded | TaskReviewed | None, now: Instant, out: Outbox) -> None:
        for request_id, operation in list(self._waiting.items()):
            if not self._is_open(operation):
                self._answer(request_id, now, out)

    def _turn(self, operation: TaskReview) -> Task:
        task = self._answers.find(operation.task)
        return judged_turn(self._store.with_next_turns(task)) if operation.follow else task

    def _is_open(self, operation: TaskReview) -> bool:
        with suppress(StoreError, Refused):
            return self._may_change(self._turn(operation), operation)
        return False

    def _may_change(self, turn: Task, operation: TaskReview) -> bool:
        """Return True if the turn's review status can still change.

        This is the case while the turn is active, or while its review is pending and the project's owner is still a
        federation member.
        """
        if turn.review is not None and turn.review.revising and not operation.follow:
            return False
        return turn.is_open and (turn.review is None or bool(self._context.swarm_of(PeerId(turn.review.lender))))

    def _answer(self, request_id: int, now: Instant, out: Outbox) -> None:
        operation = self._waiting.pop(request_id)
        self._context.timers.cancel(("review", request_id))

        def row(then: Instant) -> results.TaskReview:
            turn = self._answers.whole(self._turn(operation))
            if operation.wait_s and not (turn.requested and turn.charged_to):  # no agent needs the outcome
                out.notify(OutcomesUsed((turn.id,)))
            return {
                "task": self._answers.row(turn, then),
                "open": self._may_change(turn, operation),
                "diff": turn.diff or None,
                "diff_cut": turn.change.is_cut,
            }

        self._answers.later(request_id, row)(now, out)
