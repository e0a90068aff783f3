"""Change requests to other projects: `project/request`, from a task's socket or the user's client.

    project/request ──user approval, or permission──► the user's own task at the project ──► the owner's review

A request outlives the turn that created it, so it is not a subtask. The turn lists the request in `Task.requests`,
pays for it, and reserves the request's budget while the request is open.

All requests from one conversation to one project have the same key. While the newest request is open, or the turn
that created it is still running, further calls return that request instead of creating another. A retry therefore
never creates a second request, even if it is worded differently. Both the agent and the user are told that the new
text was not sent.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

import msgspec
from msgspec import Struct

from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.api.submission import Submission
from lending.protocol.borrower.notices import Consented, TaskEnded
from lending.protocol.borrower.records.task import Task
from lending.protocol.coding.borrower.consents import Consents
from lending.protocol.coding.borrower.conversations.requested import last_turn, outcome_of
from lending.protocol.coding.directory.project_calls import ProjectCall, ResolvedProjectCall
from lending.protocol.commands.task_commands import ProjectNames, TaskState
from lending.protocol.common.task_events import MAX_EVENT
from lending.protocol.directory.projects import Projects
from lending.protocol.messages.task_messages import ReviewState
from mesh.protocol.commands import FailureKind, operation
from mesh.protocol.core.service import OnCommand, OnNotice
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.time import SECOND, Instant

MAX_SHOWN = MAX_EVENT - 512  # characters of JSON: the user must see the whole text before approving it


@operation("project/request")
class RequestChange(ProjectCall):
    """Submit a task that requests a change to a project. The project's owner reviews the change.

    If the conversation already has a request to this project that is open or has the same text, that request's state
    is returned instead.

    If the caller is a task, the call waits up to `wait_s` for the user's approval. The task's own permissions and
    limits apply, so only `project`, `text` and `wait_s` are needed.
    """

    approved: bool = False
    """Whether the user has approved this text. If approval is required, the state is `unapproved`, with the question
    to ask."""
    allowed: ProjectNames = ()
    """The projects that need no approval, like `request_changes` in `task/submit`."""


class Requesting(TaskService):
    """Creates a task for each new change request that the user approves."""

    def __init__(
        self, borrower: BorrowerState, submission: Submission, projects: Projects, consents: Consents
    ) -> None:
        super().__init__(borrower)
        self._submission = submission
        self._projects = projects
        self._consents = consents
        self._shown: dict[str, ResolvedProjectCall] = {}  # by turn: the request that is awaiting the user's approval

    def commands(self) -> Mapping[type, OnCommand]:
        return {RequestChange: refusable(self.request)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {Consented: self._on_consent, TaskEnded: self._on_ended}

    def request(
        self, request_id: int, operation: RequestChange, now: Instant, out: Outbox, requester: Task | None = None
    ) -> None:
        self._proceed(requester, now + operation.wait_s * SECOND, request_id, operation, now, out)

    def _proceed(
        self, requester: Task | None, until: Instant, request_id: int, call: RequestChange, now: Instant, out: Outbox
    ) -> None:
        """Respond to a `project/request` call. Raises Refused.

        If the user's approval is still pending, this method is called again when the wait for it is over.
        """
        resolved = ResolvedProjectCall(
            call, requester, self._projects.find(call.project, for_task=requester is not None)
        )
        self._check(resolved)
        task = self._known(resolved)
        if task is None and self._is_allowed(resolved, call, now, out):
            task = self._submit(resolved, now, out)
        if task is not None:
            turn = self._answers.whole(last_turn(self._store, task))
            reason = None if turn.ended else self._answers.reason(turn)
            row = outcome_of(task, turn) | {"task": task.id, "reason": reason and str(reason)}
            if task.turn.whole_prompt != resolved.text:
                self._tell_user(resolved, _not_sent(resolved, task), now, out)
            self._answers.reply(request_id, row, now, out)
        elif requester is not None and now < until:
            again = partial(refusable(partial(self._proceed, requester, until)), request_id, call)
            self._consents.wait(request_id, requester, until, again, now, out)
        else:
            row = {"project": resolved.project.name, "request": resolved.text, "state": "unapproved"}
            self._answers.reply(request_id, row | {"question": _question(resolved)}, now, out)

    def _check(self, resolved: ResolvedProjectCall) -> None:
        resolved.check(self._offers)
        requester, project = resolved.requester, resolved.project
        rules = {
            "the text is too long to show to the user": (
                len(msgspec.json.encode(_question(resolved)).decode()) > MAX_SHOWN
            ),
            f"{project.name} accepts only questions": not project.takes_changes,
            "subtasks and best-of attempts cannot request changes": requester and requester.parent,
            "the plan has not been approved yet": requester and requester.plan,
        }
        if why := next((rule for rule, broken in rules.items() if broken), ""):
            raise Refused(FailureKind.REJECTED, f"the request was not sent: {why}")

    def _known(self, resolved: ResolvedProjectCall) -> Task | None:
        """Return the existing request that this call should report on, or None if a new request is needed."""
        if (known := self._store.with_key(resolved.request_key)) is None:
            return None
        turn = last_turn(self._store, known)
        is_judged = turn.state is TaskState.DONE and not (turn.review and turn.review.state is ReviewState.EXPIRED)
        is_same = is_judged and known.turn.whole_prompt == resolved.text
        return (
            known
            if turn.is_open or is_same or (resolved.requester and known.id in resolved.requester.requests)
            else None
        )

    def _is_allowed(self, resolved: ResolvedProjectCall, call: RequestChange, now: Instant, out: Outbox) -> bool:
        """Return True if the change request may be sent, or False while the user's approval is pending.

        Raises Refused if the user declines, or if no client is attached to ask the user for approval.
        """
        if (requester := resolved.requester) is None:
            return call.approved or self._projects.is_named(resolved.project, call.allowed)
        if self._projects.is_named(resolved.project, requester.request_changes):
            return True
        if self._store.question(requester) is None:
            self._shown[requester.id] = resolved
        allowed = self._consents.ask(
            requester, _question(resolved), now, out, f"{requester.id} {_question(resolved)}"
        )
        if allowed is False:
            raise Refused(FailureKind.REJECTED, "the request was not sent: the user declined it")
        return bool(allowed)

    def _on_consent(self, notice: Consented, now: Instant, out: Outbox) -> None:
        """Send a change request as soon as the user approves it.

        This does not wait for the agent to call again, because the agent may have stopped waiting for the approval.
        """
        resolved = self._shown.pop(notice.task.id, None)
        if resolved is None or not notice.yes or notice.text != _question(resolved):
            return
        try:
            self._check(resolved)
            if self._known(resolved) is None:
                self._submit(resolved, now, out)
        except (Refused, StoreError) as error:
            self._tell_user(resolved, str(error), now, out)

    def _on_ended(self, notice: TaskEnded, now: Instant, out: Outbox) -> None:
        self._shown.pop(notice.task.id, None)

    def _submit(self, resolved: ResolvedProjectCall, now: Instant, out: Outbox) -> Task:
        options = replace(resolved.options(), key=resolved.request_key)
        return self._submission.request(options, resolved.project.name, resolved.requester, now, out)

    def _tell_user(self, resolved: ResolvedProjectCall, text: str, now: Instant, out: Outbox) -> None:
        if resolved.requester is not None:
            self._tasks.show(resolved.requester, text, now, out)


def _question(resolved: ResolvedProjectCall) -> str:
    return (
        f"Allow the agent to request this change from {resolved.project.name}? It will be submitted as your"
        f" task:{resolved.quoted}"
    )


def _not_sent(resolved: ResolvedProjectCall, earlier: Task) -> str:
    return (
        f"The agent's additional request to {resolved.project.name} was not sent, because a request to that"
        f" project already exists. Use `zenmesh task say {earlier.id[:8]} TEXT` to add to the existing request. The"
        f" unsent text was:{resolved.quoted}"
    )
