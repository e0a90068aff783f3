"""Requests for changes to other projects: `project/request`, from a task's socket or from the user's client.

    project/request ──the user's yes, or her right──► her own task at the project ──► its owner's review

A request outlives the turn that made it, so it is no subtask. The turn lists it in `Task.requests`, pays for it,
and reserves its limit while it is open.

All requests of one conversation to one project have the same key. The newest answers each call while it is open, and
for the rest of its turn. So a retry makes no second request, not even in other words. Both the
agent and the user are told that such words were not sent.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial

import msgspec
from msgspec import Struct

from mesh.protocol.commands import FailureKind, operation
from mesh.protocol.core.service import OnCommand, OnNotice, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.task_events import MAX_EVENT
from mesh.protocol.work.borrower.answers import Answers, Refused, refusable
from mesh.protocol.work.borrower.conversations.consents import Consents
from mesh.protocol.work.borrower.conversations.requested import last_turn, outcome_of
from mesh.protocol.work.borrower.notices import Consented, TaskEnded
from mesh.protocol.work.borrower.offers import ReceivedOffers
from mesh.protocol.work.borrower.store import TaskStore
from mesh.protocol.work.borrower.submission import Submission
from mesh.protocol.work.borrower.task import Task
from mesh.protocol.work.borrower.tasks import Tasks
from mesh.protocol.work.commands import ProjectNames, TaskState
from mesh.protocol.work.directory.project_calls import ProjectCall, Words
from mesh.protocol.work.directory.projects import Projects
from mesh.protocol.work.messages import ReviewState
from wire.errors import StoreError
from wire.time import SECOND, Instant

MAX_SHOWN = MAX_EVENT - 512  # characters of JSON: the user must see all that she agrees to


@operation("project/request")
@dataclass(frozen=True, slots=True, kw_only=True)
class RequestChange(ProjectCall):
    """Ask a project for a change, as a task that its owner reviews. While a request of the same conversation is open
    there, or if it had the same words, the answer is the state of that one. A task needs its user's yes, and waits up
    to `wait_s` for it. It has its own right and limits: its call needs only the first three fields."""

    approved: bool = False  # the user has agreed to these words. Else the state is "unapproved", with the question
    allowed: ProjectNames = ()  # as `request_changes` in `task/submit`


class Requesting(Service):
    """Makes a task of each new request that the user allows."""

    def __init__(
        self,
        store: TaskStore,
        offers: ReceivedOffers,
        tasks: Tasks,
        answers: Answers,
        submission: Submission,
        projects: Projects,
        consents: Consents,
    ) -> None:
        self._store = store
        self._offers = offers
        self._tasks = tasks
        self._answers = answers
        self._submission = submission
        self._projects = projects
        self._consents = consents
        self._shown: dict[str, Words] = {}  # by turn: the request that its user is asked about

    def commands(self) -> Mapping[type, OnCommand]:
        return {RequestChange: refusable(self.request)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {Consented: self._on_consent, TaskEnded: self._on_ended}

    def request(
        self, request_id: int, operation: RequestChange, now: Instant, out: Outbox, asker: Task | None = None
    ) -> None:
        self._proceed(asker, now + operation.wait_s * SECOND, request_id, operation, now, out)

    def _proceed(
        self, asker: Task | None, until: Instant, request_id: int, call: RequestChange, now: Instant, out: Outbox
    ) -> None:
        """Answer a call, or wait for the user and begin again. Raises Refused."""
        words = Words(call, asker, self._projects.find(call.project, for_task=asker is not None))
        self._check(words)
        task = self._known(words)
        if task is None and self._is_allowed(words, call, now, out):
            task = self._submit(words, now, out)
        if task is not None:
            turn = self._answers.whole(last_turn(self._store, task))
            reason = None if turn.ended else self._answers.reason(turn)
            row = outcome_of(task, turn) | {"task": task.id, "reason": reason and str(reason)}
            if task.turn.whole_prompt != words.text:
                self._tell_user(words, _not_sent(words, task), now, out)
            self._answers.reply(request_id, row, now, out)
        elif asker is not None and now < until:
            again = partial(refusable(partial(self._proceed, asker, until)), request_id, call)
            self._consents.wait(request_id, asker, until, again, now, out)
        else:
            row = {"project": words.project.name, "request": words.text, "state": "unapproved"}
            self._answers.reply(request_id, row | {"question": _question(words)}, now, out)

    def _check(self, words: Words) -> None:
        words.check(self._offers)
        asker, project = words.asker, words.project
        rules = {
            "it is too long to show to the user": len(msgspec.json.encode(_question(words)).decode()) > MAX_SHOWN,
            f"{project.name} takes only questions": not project.takes_changes,
            "a subtask, and one of several attempts, can make none": asker and asker.parent,
            "no plan is approved yet": asker and asker.plan,
        }
        if why := next((rule for rule, broken in rules.items() if broken), ""):
            raise Refused(FailureKind.REJECTED, f"the request was not sent: {why}")

    def _known(self, words: Words) -> Task | None:
        """Return the earlier request that answers this call."""
        if (known := self._store.with_key(_key(words))) is None:
            return None
        turn = last_turn(self._store, known)
        is_judged = turn.state is TaskState.DONE and not (turn.review and turn.review.state is ReviewState.EXPIRED)
        is_same = is_judged and known.turn.whole_prompt == words.text
        return known if turn.is_open or is_same or (words.asker and known.id in words.asker.requests) else None

    def _is_allowed(self, words: Words, call: RequestChange, now: Instant, out: Outbox) -> bool:
        """Return False until the user has said yes. Raises Refused if she will not."""
        if (asker := words.asker) is None:
            return call.approved or self._projects.is_named(words.project, call.allowed)
        if self._projects.is_named(words.project, asker.request_changes):
            return True
        if self._store.question(asker) is None:
            self._shown[asker.id] = words
        allowed = self._consents.ask(asker, _question(words), now, out, f"{asker.id} {_question(words)}")
        if allowed is False:
            raise Refused(FailureKind.REJECTED, "the request was not sent: the user has said no")
        return bool(allowed)

    def _on_consent(self, notice: Consented, now: Instant, out: Outbox) -> None:
        """Send a request at the user's yes, since the agent may no longer wait for it."""
        words = self._shown.pop(notice.task.id, None)
        if words is None or not notice.yes or notice.text != _question(words):
            return
        try:
            self._check(words)
            if self._known(words) is None:
                self._submit(words, now, out)
        except (Refused, StoreError) as error:
            self._tell_user(words, str(error), now, out)

    def _on_ended(self, notice: TaskEnded, now: Instant, out: Outbox) -> None:
        self._shown.pop(notice.task.id, None)

    def _submit(self, words: Words, now: Instant, out: Outbox) -> Task:
        options = replace(words.options(), key=_key(words))
        return self._submission.request(options, words.project.name, words.asker, now, out)

    def _tell_user(self, words: Words, text: str, now: Instant, out: Outbox) -> None:
        if words.asker is not None:
            self._tasks.show(words.asker, text, now, out)


def _key(words: Words) -> str:
    return f"request-{words.key}"


def _question(words: Words) -> str:
    return f"May the agent request this change from {words.project.name}? It goes there as your task:{words.quoted}"


def _not_sent(words: Words, earlier: Task) -> str:
    return (
        f"A further request of the agent to {words.project.name} was not sent, since it has made one already. "
        f"`zenmesh task say {earlier.id[:8]} TEXT` adds to that one. Its words were:{words.quoted}"
    )
