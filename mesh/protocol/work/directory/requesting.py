"""Requests for changes to other projects: `project/request`, from a task's socket or from the user's client.

    project/request ──the user's yes, or her right──► her own task at the project ──► its owner's review

A request outlives the turn that made it, so it is no subtask. The turn pays for it, and lists it in `Task.requests`.

All requests of one conversation to one project have the same key. The newest answers each call while it is open, and
for the rest of its turn. So a retry makes no second request, not even in other words.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from mesh.protocol.commands import FailureKind, ServiceOperation, at_most, operation
from mesh.protocol.core.service import OnCommand, OnNotice, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.task_events import MAX_EVENT, escaped
from mesh.protocol.work.borrower.answers import Answers, Refused, refusable
from mesh.protocol.work.borrower.conversations.consents import Consents
from mesh.protocol.work.borrower.conversations.requested import last_turn, outcome_of
from mesh.protocol.work.borrower.notices import Consented, TaskEnded
from mesh.protocol.work.borrower.offers import ReceivedOffers
from mesh.protocol.work.borrower.store import TaskStore
from mesh.protocol.work.borrower.submission import Submission
from mesh.protocol.work.borrower.task import Task
from mesh.protocol.work.commands import Key, ProjectNames, TaskState, TaskSubmit, Wait
from mesh.protocol.work.directory.projects import OfferedProject, Projects
from mesh.protocol.work.messages import ReviewState
from wire.errors import StoreError
from wire.ids import sha256
from wire.time import SECOND, Instant

MAX_REQUEST = 4000  # characters
MAX_SHOWN = MAX_EVENT - 512  # characters of JSON: the user must see all that she agrees to


@operation("project/request")
@dataclass(frozen=True, slots=True, kw_only=True)
class RequestChange(ServiceOperation):
    """Ask a project for a change, as a task that its owner reviews. While a request of the same conversation is open
    there, or if it had the same words, the answer is the state of that one. A task needs its user's yes, and waits up
    to `wait_s` for it. It has its own right and limits: its call needs only the first three fields."""

    project: Key
    text: Annotated[str, at_most(MAX_REQUEST)]
    wait_s: Wait = 30
    conversation: Key = "default"
    approved: bool = False  # the user has agreed to these words. Else the state is "unapproved", with the question
    allowed: ProjectNames = ()  # as `request_changes` in `task/submit`
    max_tokens: Annotated[int, Meta(ge=1, le=10**12)] | None = None
    max_usd: Annotated[float, Meta(ge=0.0001, le=1e6)] | None = None
    conversation_usd: Annotated[float, Meta(ge=0.0001, le=1e6)] | None = None  # with the turns after send-backs

    def patience_s(self) -> float:
        return float(self.wait_s)


@dataclass(frozen=True, slots=True)
class _Request:
    asked: RequestChange
    asker: Task | None  # None: the user's own client
    project: OfferedProject

    @property
    def words(self) -> str:
        return escaped(self.asked.text.strip())

    @property
    def key(self) -> str:
        caller = (
            f"client/{self.asked.conversation}" if self.asker is None else self.asker.conversation or self.asker.id
        )
        return "request-" + sha256(f"{caller}\0{self.project.identity}".encode())[:16].hex()

    @property
    def question(self) -> str:
        words = "".join(f"\n> {line}" for line in self.words.splitlines())
        return f"May the agent request this change from {self.project.name}? It goes there as your task:{words}"


class Requesting(Service):
    """Makes a task of each new request that the user allows."""

    def __init__(
        self,
        store: TaskStore,
        offers: ReceivedOffers,
        answers: Answers,
        submission: Submission,
        projects: Projects,
        consents: Consents,
    ) -> None:
        self._store = store
        self._offers = offers
        self._answers = answers
        self._submission = submission
        self._projects = projects
        self._consents = consents
        self._shown: dict[str, _Request] = {}  # by turn: the request that its user is asked about

    def commands(self) -> Mapping[type, OnCommand]:
        return {RequestChange: refusable(self.request)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {Consented: self._on_consent, TaskEnded: self._on_ended}

    def request(
        self, request_id: int, operation: RequestChange, now: Instant, out: Outbox, asker: Task | None = None
    ) -> None:
        request = _Request(operation, asker, self._projects.find(operation.project, for_task=asker is not None))
        self._proceed(now + operation.wait_s * SECOND, request_id, request, now, out)

    def _proceed(self, until: Instant, request_id: int, request: _Request, now: Instant, out: Outbox) -> None:
        """Answer a call, or wait for the user and begin again. Raises Refused."""
        self._check(request)
        task = self._known(request)
        if task is None and self._is_allowed(request, now, out):
            task = self._submit(request, now, out)
        if task is not None:
            turn = self._answers.whole(last_turn(self._store, task))
            reason = None if turn.ended else self._answers.reason(turn)
            row = outcome_of(task, turn) | {"task": task.id, "reason": reason and str(reason)}
            self._answers.reply(request_id, row, now, out)
        elif request.asker is not None and now < until:
            again = partial(refusable(partial(self._proceed, until)), request_id, request)
            self._consents.wait(request_id, request.asker, until, again, now, out)
        else:
            row = {"project": request.project.name, "request": request.words, "state": "unapproved"}
            self._answers.reply(request_id, row | {"question": request.question}, now, out)

    def _check(self, request: _Request) -> None:
        asker, project = request.asker, request.project
        blocked = self._offers.why_distrusted(project.swarm)
        rules = {
            "it is empty": not request.words,
            "it is too long to show to the user": len(msgspec.json.encode(request.question).decode()) > MAX_SHOWN,
            f"{project.name} takes only questions": not project.takes_changes,
            blocked: blocked,
            "this attempt of the task has ended": asker and asker.state is not TaskState.RUNNING,
            "a subtask, and one of several attempts, can make none": asker and asker.parent,
            "no plan is approved yet": asker and asker.plan,
        }
        if why := next((rule for rule, broken in rules.items() if broken), ""):
            raise Refused(FailureKind.REJECTED, f"the request was not sent: {why}")

    def _known(self, request: _Request) -> Task | None:
        """Return the request that stands for this one."""
        if (known := self._store.with_key(request.key)) is None:
            return None
        turn = last_turn(self._store, known)
        is_judged = turn.state is TaskState.DONE and not (turn.review and turn.review.state is ReviewState.EXPIRED)
        is_same = is_judged and known.turn.whole_prompt == request.words
        return known if turn.is_open or is_same or (request.asker and known.id in request.asker.requests) else None

    def _is_allowed(self, request: _Request, now: Instant, out: Outbox) -> bool:
        """Return False until the user has said yes. Raises Refused if she will not."""
        asked, asker = request.asked, request.asker
        if self._projects.is_named(request.project, asked.allowed if asker is None else asker.request_changes):
            return True
        if asker is None:
            return asked.approved
        if self._store.question(asker) is None:
            self._shown[asker.id] = request
        allowed = self._consents.ask(asker, request.question, now, out, f"{asker.id} {request.question}")
        if allowed is False:
            raise Refused(FailureKind.REJECTED, "the request was not sent: the user has said no")
        return bool(allowed)

    def _on_consent(self, notice: Consented, now: Instant, out: Outbox) -> None:
        """Send a request at the user's yes, since the agent may no longer wait for it."""
        request = self._shown.pop(notice.task.id, None)
        if request is None or not notice.yes or notice.text != request.question:
            return
        try:
            self._check(request)
            if self._known(request) is None:
                self._submit(request, now, out)
        except (Refused, StoreError) as error:
            self._store.save_event(notice.task, str(error))

    def _on_ended(self, notice: TaskEnded, now: Instant, out: Outbox) -> None:
        self._shown.pop(notice.task.id, None)

    def _submit(self, request: _Request, now: Instant, out: Outbox) -> Task:
        asked, project = request.asked, request.project
        options = TaskSubmit(
            type=project.type,
            swarm=project.owner,
            despite_block=(),
            data=request.words.encode(),
            key=request.key,
            max_tokens=asked.max_tokens,
            max_usd=asked.max_usd,
            conversation_usd=asked.conversation_usd,
        )
        return self._submission.request(options, project.name, request.asker, now, out)
