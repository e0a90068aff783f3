"""Asks the user for confirmation before this node acts on behalf of a running task.

The question is added to the turn's events, so every client displays and answers it like a question from the agent.
However, this node creates the question and stores the answer. A lender cannot forge such a question, because
`lending.protocol.common.task_events.checked` rejects a lender's events that use a confirmation question's ID.

An approval applies to the whole conversation, and a refusal only to the current turn.

An approval must specify the question's ID. Without the ID, a lender could influence which question is open when the
answer arrives, and the user could approve the wrong one.
"""

from __future__ import annotations

from lending.protocol.borrower.api.replies import Refused
from lending.protocol.borrower.notices import Consented, TaskAsks
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import TaskAnswer
from lending.protocol.common.task_events import Answered, Field, Option, Question
from mesh.protocol.commands import FailureKind
from mesh.protocol.core.context import Context
from mesh.protocol.core.timers import Call
from mesh.protocol.outbox import Outbox
from wire.ids import sha256
from wire.time import Instant
from zenmesh.common.consent import CONSENT

MAX_CONSENTS = 100  # a conversation keeps only this many of its latest answers

# An accidental Enter answers no.
_FIELD = Field(name="allow", text="", options=(Option(label="No"), Option(label="Yes")))


class Consents:
    """Manages the confirmation questions that this node asks its user."""

    def __init__(self, context: Context, store: TaskStore, tasks: Tasks) -> None:
        self._context = context
        self._store = store
        self._tasks = tasks

    def given(self, task: Task, subject: str) -> bool | None:
        """Return the user's answer to the question about `subject`, or None if the user has not answered."""
        return dict(task.consents).get(_id_of(subject))

    def can_ask(self, task: Task, now: Instant) -> bool:
        """Return True if the user can be asked a question, because an interactive client is attached to the task."""
        return self._tasks.attendance.left_s(task, now) > 0

    def ask(self, task: Task, text: str, now: Instant, out: Outbox, subject: str = "") -> bool | None:
        """Return the user's answer to a yes/no question. If there is no answer yet, ask the question and return None.

        One answer applies to all questions with the same `subject`, which defaults to `text`. Raises Refused if the
        question must be asked but no client is attached.
        """
        id_, is_open = _id_of(subject or text), self._store.live(task).question
        if (answer := self.given(task, subject or text)) is not None:
            return answer
        if not self.can_ask(task, now):
            if is_open is not None and is_open.id == id_:
                self._show(task, Answered(id=id_, text="nobody is attached"), now, out)  # the web UI matches this
            raise Refused(
                FailureKind.REJECTED, "this requires the user's permission, and the user is not available to give it"
            )
        if is_open is None:  # the user sees one question at a time
            self._show(task, Question(id=id_, text=text, fields=(_FIELD,)), now, out)
            out.notify(TaskAsks(task))
        return None

    def wait(self, request_id: int, task: Task, until: Instant, again: Call, now: Instant, out: Outbox) -> None:
        """Call `again` as soon as the task has no open question, the task has ended, or `until` has passed."""

        def soon(then: Instant, out: Outbox) -> None:  # a waiter is called in the middle of a change
            self._context.timers.set(("consent", request_id), then, again)

        self._tasks.waiters.add(
            request_id, [task], until, soon, now, out, lambda: not self._store.live(task).question
        )

    def is_answered_by(self, task: Task, operation: TaskAnswer) -> bool:
        """Return True if the answer is for a question from this node rather than from the agent."""
        return self._id_in(task, operation).startswith(CONSENT)

    def _id_in(self, task: Task, operation: TaskAnswer) -> str:
        asked = self._store.question(task)
        return operation.id or (asked.id if asked else "")

    def answer(self, task: Task, operation: TaskAnswer, now: Instant, out: Outbox) -> None:
        """Store the user's answer to a confirmation question from this node. Raises Refused."""
        asked, id_, yes = self._store.question(task), self._id_in(task, operation), _is_yes(operation)
        if yes and not operation.id:
            raise Refused(
                FailureKind.USAGE, "to approve a permission request from your node, specify the question's `id`"
            )
        if asked is not None and asked.id == id_:
            task.consents = (*task.consents, (id_, yes))[-MAX_CONSENTS:]
            self._show(task, Answered(id=id_, text="Yes" if yes else "No"), now, out)
            out.notify(Consented(task, asked.text, yes))
        elif (id_, yes) not in task.consents:
            raise Refused(FailureKind.REJECTED, f"that question is no longer open in task {task.id[:8]}")

    def _show(self, task: Task, event: Question | Answered, now: Instant, out: Outbox) -> None:
        task.set_waiting(isinstance(event, Question), self._context.wall_ms(now))
        self._tasks.show(task, event, now, out)


def _id_of(subject: str) -> str:
    return CONSENT + sha256(subject.encode())[:16].hex()


def _is_yes(operation: TaskAnswer) -> bool:
    """Return True only for an unconditional yes.

    This node cannot enforce an answer like "yes, but not the prices".
    """
    given = (operation.answers or {}).get(_FIELD.name) or operation.text or ""
    word = given if isinstance(given, str) else " ".join(given)
    return word.strip().rstrip(".!").lower() in ("y", "yes") if operation.approve is None else operation.approve
