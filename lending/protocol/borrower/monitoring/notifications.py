"""Notifies the node's owner when a turn, plan or review ends, and when an agent or a proposal needs a response.

Normally, an agent asks questions only while a client is attached. If a notify command is configured, however, the
user can be notified and come back to answer. In that case, once a client has attached to a turn, it counts as
attached until the turn ends. The lender limits how long the agent waits for an answer.

Notifications are not persisted. The triggering event is written to disk first, so a crash right after the write loses
the notification.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial

from msgspec import Struct

from lending.protocol.borrower.api.replies import Refused
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.notices import Attached, PlanEnded, TaskAsks, TaskEnded, TaskReviewed
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.common.task_events import Plan
from lending.protocol.config import config_of
from lending.protocol.effects.notify_io import Notify, NotifyConfigured, Occasion, notification
from lending.protocol.messages.task_messages import ReviewState
from mesh.protocol.core.notices import VotesWait
from mesh.protocol.core.service import OnNotice
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.ids import SwarmId
from wire.text import shortened
from wire.time import SECOND, Instant, seconds

SETTLE = seconds(2)  # an agent without a client closes its question immediately, which needs no notification
STAY_S = 20  # between two renewals of a turn's attachment
PROMPT = 80  # how many characters of a conversation's first prompt a notification quotes

# A cancellation comes from the owner, so it needs no notification.
_ENDS = {TaskState.DONE: "has finished", TaskState.FAILED: "has failed"}
_DECISIONS = {
    ReviewState.ACCEPTED: "has accepted the change",
    ReviewState.REJECTED: "has rejected the change",
    ReviewState.SENT_BACK: "has sent the change back",
    ReviewState.EXPIRED: "has not reviewed the change in time",
}
# A desktop may drop a message that is not valid markup, and notify-send treats a backslash as an escape.
_NO_MARKUP = str.maketrans("<>&\\", "\uff1c\uff1e\uff06\uff3c")  # their full-width forms


class Notifications(TaskService):
    """Emits notifications about this node's turns and plans, and about proposals that need its vote."""

    def __init__(self, borrower: BorrowerState) -> None:
        super().__init__(borrower)
        self._notifies = config_of(self._context).notifies
        # By task: its number of replies when the user was last notified of a question.
        self._asked: dict[str, int] = {}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {
            NotifyConfigured: self._on_configured,
            Attached: self._on_attached,
            TaskAsks: self._on_asks,
            TaskEnded: self._on_task_ended,
            TaskReviewed: self._on_reviewed,
            PlanEnded: self._on_plan_ended,
            VotesWait: self._on_votes_wait,
        }

    def _on_configured(self, notice: NotifyConfigured, now: Instant, out: Outbox) -> None:
        self._notifies = notice.notifies

    def _on_attached(self, notice: Attached, now: Instant, out: Outbox) -> None:
        def stay(then: Instant, out: Outbox) -> None:
            if self._notifies and not notice.task.ended:
                out.notify(Attached(notice.task, STAY_S))

        if self._notifies:
            self._context.timers.set(("stay attached", notice.task.id), now + STAY_S * SECOND, stay)

    def _on_asks(self, notice: TaskAsks, now: Instant, out: Outbox) -> None:
        if self._notifies:
            self._context.timers.set(("asks", notice.task.id), now + SETTLE, partial(self._question, notice.task))

    def _question(self, task: Task, now: Instant, out: Outbox) -> None:
        """Notify the user that the task's agent has asked a question.

        Further questions from the same task trigger no notification until the user replies. This prevents a lender
        from flooding the user with notifications.
        """
        if self._answers.has_durable_question(task):  # `DurableQuestions` limits these notifications
            self._about(task, "question", "has a question for you", now, out)
            return
        replies = len(task.remarks) + len(task.consents)
        if (asked := self._store.question(task)) is None or self._asked.get(task.id) == replies:
            return
        self._asked[task.id] = replies
        if isinstance(asked, Plan):
            self._about(task, "approval", "is waiting for you to approve its plan", now, out)
        else:
            self._about(task, "question", "has a question for you", now, out)

    def _on_task_ended(self, notice: TaskEnded, now: Instant, out: Outbox) -> None:
        task = notice.task
        self._asked.pop(task.id, None)
        is_turn = (task.turn.conversation_id or task.works_on) and not (task.in_plan or task.parent or task.batch)
        if not (self._notifies and is_turn and task.state in _ENDS) or task.next_turn or task.asked:
            return
        if task.requested and task.review:  # the owner's decision follows
            return
        if task.state is TaskState.DONE and task.plan:
            self._about(task, "approval", "has ended its turn with a plan that needs your approval", now, out)
        else:
            self._about(task, "turn", _ENDS[task.state], now, out)

    def _on_reviewed(self, notice: TaskReviewed, now: Instant, out: Outbox) -> None:
        with suppress(StoreError, Refused):
            task = self._answers.whole(self._answers.find(notice.task)) if self._notifies and notice.is_new else None
            if (
                task
                and task.review
                and task.review.shown_state in _DECISIONS
                and task.lender != self._context.me.peer
            ):
                title, row = f"{task.at} {_DECISIONS[task.review.shown_state]}", self._answers.row(task, now)
                self._order(notification("decision", title, self._message(task), row | {"diff": task.diff}), now, out)

    def _on_plan_ended(self, notice: PlanEnded, now: Instant, out: Outbox) -> None:
        name, state = notice.summary["name"], TaskState(notice.summary["state"])
        if self._notifies and state in _ENDS:
            title, message = f"the plan {name} {_ENDS[state]}", f"See its steps: zenmesh plan show {name}"
            self._order(notification("plan", title, message, notice.summary), now, out)

    def _on_votes_wait(self, notice: VotesWait, now: Instant, out: Outbox) -> None:
        first, *others = notice.rows
        more = f", and there are {len(others)} more" if others else ""
        message = f"Proposed by {first['proposer']}: {first['action']}{more}. See: zenmesh proposals"
        if self._notifies:
            self._order(notification("vote", "a proposal is waiting for your vote", message, first), now, out)

    def _about(self, task: Task, event: Occasion, what: str, now: Instant, out: Outbox) -> None:
        row = self._answers.row(task, now, results=False)
        with suppress(StoreError, Refused):
            row = self._answers.row(self._answers.whole(task), now)
        agent = f"{task.type} at {task.at}" if task.at else task.type
        self._order(notification(event, f"{agent} {what}", self._message(task), row), now, out)

    def _message(self, task: Task) -> str:
        """Return the body of a notification: the task's title and the command that opens the task.

        For a change request, the title and command are those of the chat that created the request. The title is
        always the user's first prompt, because a later prompt may quote untrusted text from a lender. The
        input of a request to a hosted agent is untrusted too, so only its caller is named.
        """
        if task.terms.caller:
            caller = self._context.name_of(SwarmId(task.terms.caller))
            return f"A request from {caller.translate(_NO_MARKUP)}: zenmesh task show {task.id[:8]}"
        first = None
        with suppress(StoreError):
            task = (self._store.get(task.charged_to) if task.requested else None) or task
            first = self._store.get(task.conversation or task.id)
        is_own = first is not None and not (first.continues or first.parent or first.requested)
        subject = f'"{shortened(" ".join(first.summary.split()), PROMPT)}"' if first and is_own else "Your task"
        is_chat = task.turn.conversation_id and not task.comparison
        command = f"chat --resume {task.turn.conversation_id[:8]}" if is_chat else f"task show {task.id[:8]}"
        return f"{subject.translate(_NO_MARKUP)}: zenmesh {command}"

    def _order(self, order: Notify, now: Instant, out: Outbox) -> None:
        self._store.commit(now, out)
        out.add(Instruct(order=order))
