"""Questions to other projects, from a task's socket or the user's client.

    project/ask ──permission, or user approval──► a read-only task at the project ──► its answer, with the commit

A question is a text-only subtask. It has no permissions, so its agent cannot ask further questions. All questions
from one conversation to one project are turns of a single conversation at that project. The ID of that conversation
is derived from the asking conversation and the project.

A question's ID is the ID of its task. `project/wait` and `project/cancel` refer to a question by that ID. A caller
that was restarted does not know the ID, so `project/ask` uses `Repeats` to recognize a question that has already been
paid for.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Annotated, Literal

from msgspec import Meta, Struct

from lending.protocol.borrower.api.replies import Refused, output_of, refusable
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.api.submission import Submission
from lending.protocol.borrower.notices import TaskEnded
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.task_socket.deadlocks import Deadlocks
from lending.protocol.coding.borrower.consents import Consents
from lending.protocol.coding.directory.project_calls import ProjectCall, ResolvedProjectCall
from lending.protocol.coding.directory.repeats import WITHDRAWN, Repeats
from lending.protocol.commands.task_commands import Id, ProjectNames, TaskState, Wait
from lending.protocol.common.task_events import Asked
from lending.protocol.directory.projects import OfferedProject, Projects
from lending.protocol.effects.archive_io import Search
from lending.protocol.messages.task_messages import CONVERSATION_S
from mesh.protocol.commands import FailureKind, ServiceOperation, operation
from mesh.protocol.core.service import OnCommand, OnNotice
from mesh.protocol.outbox import Outbox
from wire.time import SECOND, Instant, seconds
from zenmesh import results
from zenmesh.codes import Code, Coded

MAX_ANSWER = 100_000  # the maximum number of characters returned to a caller
MAX_QUESTIONS = 20  # per turn
RECENT = 200  # how many earlier questions to a project are searched for a duplicate
ANSWER_WITHIN_S = 1800
# How long a question may stay queued continuously, because the project's agents are busy or its node disconnected
# during the answer.
QUEUED_AT_MOST = seconds(120)
LOOK_EVERY = seconds(2)


@operation("project/askable")
class ListAskable(ServiceOperation):
    """List the projects to which the caller may send questions.

    If the caller is a task whose user is attached, the list also includes projects that require the user's approval.
    """

    only: ProjectNames | None = None
    """Only list these projects, named as in `ask` of `task/submit`. If null, list all. A task uses its own
    permissions instead."""


@operation("project/ask")
class AskProject(ProjectCall):
    """Ask a project's agent a question, and wait up to `wait_s` for the answer. The project is not modified.

    Use `project/wait` to continue waiting. Repeating the call is also safe: a retry returns the same question, unless
    its context has changed. If the caller is a task, its own conversation, permissions and limits apply, so only
    `project`, `text` and `wait_s` are needed.
    """

    only: ProjectNames | None = None
    """The projects that may be asked, as in `project/askable`. If null, those of trusted lenders."""


@operation("project/wait")
class WaitForAnswer(ServiceOperation):
    """Wait for the answer to a question, or read it again. A task can only access its conversation's questions."""

    question: Id
    """The question's ID, which `project/ask` returns as `task`."""
    wait_s: Wait = 30
    """How long to wait for the answer, in seconds."""


@operation("project/cancel")
class CancelQuestion(ServiceOperation):
    """Cancel a question, and return its status. A question that has already ended is not affected."""

    question: Id
    """The question's ID, which `project/ask` returns as `task`."""
    after_s: Annotated[int, Meta(ge=0, le=ANSWER_WITHIN_S)] = 0
    """Cancel only after this many seconds. Each call replaces the previous delay, so a client can repeat the call as
    a heartbeat: if the client dies, its question is cancelled. The delay does not survive a restart of the node."""


class Asking(TaskService):
    """Creates a task for each new question, and fails questions that wait too long for an agent."""

    def __init__(
        self,
        borrower: BorrowerState,
        submission: Submission,
        projects: Projects,
        deadlocks: Deadlocks,
        consents: Consents,
    ) -> None:
        super().__init__(borrower)
        self._submission = submission
        self._projects = projects
        self._deadlocks = deadlocks
        self._consents = consents
        self._repeats = Repeats(self._context, self._store, self._tasks)

    def commands(self) -> Mapping[type, OnCommand]:
        return {
            ListAskable: refusable(self.list_projects),
            AskProject: refusable(self.ask),
            WaitForAnswer: refusable(self.wait),
            CancelQuestion: refusable(self.cancel),
        }

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {TaskEnded: self._on_ended}

    def begin(self, now: Instant, out: Outbox) -> None:
        for task in self._store.all_active():
            if task.asked:
                self._watch(task, now, now, out)

    # permission to ask

    def list_projects(
        self, request_id: int, operation: ListAskable, now: Instant, out: Outbox, requester: Task | None = None
    ) -> None:
        def is_askable(project: OfferedProject) -> bool:
            if self._offers.why_distrusted(project.swarm):
                return False
            if self._projects.is_named(project, operation.only if requester is None else requester.askable):
                return True
            if requester is None:
                return False
            given = self._consents.given(requester, _subject(project))
            return self._consents.can_ask(requester, now) if given is None else given

        rows = [one.row() for one in self._projects.all() if is_askable(one)]
        self._answers.reply(request_id, results.AskableProjects(projects=rows), now, out)

    def _may_ask(self, resolved: ResolvedProjectCall, only: Sequence[str] | None, now: Instant, out: Outbox) -> bool:
        """Return True if the caller may send a question to the project, or False while the user's approval is
        pending.

        Raises Refused if the question is not allowed.
        """
        requester, project = resolved.requester, resolved.project
        if requester is None and only is None and not self._offers.trusts(project.swarm):
            why = f"{project.owner} is not a trusted lender: the user can run `zenmesh trust {project.owner}`"
            raise Refused(FailureKind.REJECTED, Coded(Code.UNTRUSTED_LENDER, why))
        if self._projects.is_named(project, only if requester is None else requester.askable):
            return True
        text = (
            f"Allow the agent to send questions to {project.name} for the rest of this conversation? No files are"
            " sent. Its first question:"
        )
        allowed = requester is not None and self._consents.ask(
            requester, text + resolved.quoted, now, out, _subject(project)
        )
        if allowed is False:
            raise Refused(FailureKind.REJECTED, f"the user does not allow questions to {project.name}")
        return bool(allowed)

    # one call

    def ask(
        self, request_id: int, operation: AskProject, now: Instant, out: Outbox, requester: Task | None = None
    ) -> None:
        self._proceed(requester, now + operation.wait_s * SECOND, request_id, operation, now, out)

    def _proceed(
        self, requester: Task | None, until: Instant, request_id: int, call: AskProject, now: Instant, out: Outbox
    ) -> None:
        """Answer a `project/ask` call. Raises Refused.

        The call may first have to wait for the user's approval, or for the answer to an earlier question. In that
        case, this method is called again when the wait is over.
        """
        project = self._projects.find(call.project, for_task=requester is not None)
        resolved = ResolvedProjectCall(call, requester, project)
        resolved.check(self._offers)
        again = partial(refusable(partial(self._proceed, requester, until)), request_id, call)
        if not self._may_ask(resolved, call.only, now, out):
            if requester is not None and now < until:
                self._consents.wait(request_id, requester, until, again, now, out)
            else:
                self._answers.reply(request_id, _waiting(project, "waiting for the user's permission"), now, out)
            return
        earlier = self._store.search(Search(conversation=resolved.key), RECENT)
        question = self._repeats.find(earlier, resolved, now)
        if question is None and (not earlier or earlier[0].ended):
            question = self._submit(resolved, next(iter(earlier), None), now, out)
        if question is not None:
            self._repeats.remember(question, requester)
            self._reply_when_ended(request_id, question, requester, until, now, out)
        elif now >= until:
            why = f"the project is still answering your previous question, whose ID is {earlier[0].id}"
            self._answers.reply(request_id, _waiting(project, why), now, out)
        else:

            def soon(then: Instant, out: Outbox) -> None:  # a waiter is called before the agent's lease is free
                self._context.timers.set(("ask", request_id), then, again)

            self._tasks.waiters.add(request_id, [earlier[0]], until, soon, now, out)
            if requester is not None:
                self._deadlocks.watch(request_id, requester, now)

    def wait(
        self, request_id: int, operation: WaitForAnswer, now: Instant, out: Outbox, requester: Task | None = None
    ) -> None:
        question = self._find(operation.question, requester)
        self._reply_when_ended(request_id, question, requester, now + operation.wait_s * SECOND, now, out)

    def cancel(
        self, request_id: int, operation: CancelQuestion, now: Instant, out: Outbox, requester: Task | None = None
    ) -> None:
        question = self._find(operation.question, requester)
        withdraw = partial(self._tasks.terminate, question, TaskState.CANCELLED, WITHDRAWN)
        if not operation.after_s:
            withdraw(now, out)
        elif not question.ended:
            self._context.timers.set(("withdraw", question.id), now + operation.after_s * SECOND, withdraw)
        self._answers.reply(request_id, self._status(self._answers.whole(question)), now, out)

    def _find(self, id_: str, requester: Task | None) -> Task:
        """Return the question with this ID.

        Raises Refused if there is no such question, or if it belongs to a different conversation than the task
        `requester`.
        """
        question = self._store.get(id_)
        if question is not None and question.asked:
            turn = self._store.get(question.parent)
            if requester is None or (turn is not None and _conversation_of(turn) == _conversation_of(requester)):
                return question
        why = f"question {id_} not found: specify the full ID of one of your questions"
        raise Refused(FailureKind.USAGE, Coded(Code.UNKNOWN_TASK, why))

    def _reply_when_ended(
        self, request_id: int, question: Task, requester: Task | None, until: Instant, now: Instant, out: Outbox
    ) -> None:
        reply = self._answers.later(request_id, partial(self._deliver, question))
        self._tasks.waiters.add(request_id, [question], until, reply, now, out)
        if requester is not None:
            self._deadlocks.watch(request_id, requester, now)

    def _submit(self, resolved: ResolvedProjectCall, last: Task | None, now: Instant, out: Outbox) -> Task:
        requester, project = resolved.requester, resolved.project
        if why := project.unavailable:
            raise Refused(
                FailureKind.REJECTED, f"{project.name} cannot answer now: {why}. Continue without its answer"
            )
        if requester is not None and self._count(requester) >= MAX_QUESTIONS:
            raise Refused(FailureKind.REJECTED, f"a turn can ask at most {MAX_QUESTIONS} questions")
        options = replace(resolved.options(), read_only=True, deadline_s=ANSWER_WITHIN_S)
        is_kept = last is not None and self._context.wall_ms(now) - last.ended_ms < CONVERSATION_S * 1000
        if last is not None and is_kept and last.type == project.type and last.state is not TaskState.FAILED:
            options = replace(options, continues=last.id)
        question = self._submission.question(
            options, project.name, resolved.key, requester, now, out, resolved.request_key
        )
        self._show(question, Asked(id=question.id, project=project.name, text=resolved.text), now, out)
        self._watch(question, now, now, out)
        return question

    def _count(self, requester: Task) -> int:
        return sum(bool(task.asked) for task in self._store.search(Search(parent=requester.id), requester.subtasks))

    def _deliver(self, question: Task, now: Instant) -> results.ProjectAnswer:
        """Return a question's status. If the question has ended, record that its caller has received the outcome."""
        question = self._answers.fetch(question, now)
        if question.ended and not question.read:
            question.read = True
            self._store.save(question, now)
        return self._status(question)

    def _status(self, question: Task) -> results.ProjectAnswer:
        if question.ended:
            text, is_truncated = _text(question)
        else:
            text, is_truncated = self._answers.reason(question) or "the project's agent is working on it", False
        return {
            "project": question.asked,
            "task": question.id,
            "state": _state(question) if question.ended else "waiting",
            "text": str(text),
            "commit": question.commit or None,
            "cost": question.usage.cost_shown() if question.usage.total else None,
            "truncated": is_truncated,
        }

    # question lifecycle

    def _watch(self, question: Task, since: Instant, now: Instant, out: Outbox) -> None:
        """Poll a question, and fail it if it has been queued for too long or its project is unavailable.

        `since` is when the question's current wait in the queue began.
        """
        if question.ended:
            return
        why, since = "", since if question.state is TaskState.QUEUED else now
        if now - since >= QUEUED_AT_MOST:
            why = (
                f"timed out after {QUEUED_AT_MOST // SECOND} s waiting for an agent: {self._answers.reason(question)}"
            )
        elif not question.attempts and self._offers.are_complete(now):
            why = next((one.unavailable for one in self._projects.all() if one.name == question.asked), "")
        if why:
            self._tasks.terminate(question, TaskState.FAILED, Coded(Code.NO_LENDER, why), now, out)
        else:
            self._context.timers.set(("asked", question.id), now + LOOK_EVERY, partial(self._watch, question, since))

    def _on_ended(self, notice: TaskEnded, now: Instant, out: Outbox) -> None:
        self._repeats.forget(notice.task)
        if not (question := notice.task).asked:
            return
        self._context.timers.cancel(("asked", question.id))
        self._context.timers.cancel(("withdraw", question.id))
        event = Asked(
            id=question.id,
            project=question.asked,
            state=_state(question),
            text=_text(question)[0],
            commit=question.commit,
            usd=question.usage.cost_shown()["usd"] if question.usage.total else None,
            **question.usage.tokens_shown(),
        )
        self._show(question, event, now, out)

    def _show(self, question: Task, event: Asked, now: Instant, out: Outbox) -> None:
        if (requester := self._store.active(question.parent)) is not None:
            self._tasks.show(requester, event, now, out)


def _subject(project: OfferedProject) -> str:
    return f"ask {project.identity}"


def _conversation_of(turn: Task) -> str:
    return turn.conversation or turn.id


def _waiting(project: OfferedProject, why: str) -> results.ProjectAnswer:
    return {"project": project.name, "task": None, "state": "waiting", "text": why, "commit": None, "cost": None}


def _state(question: Task) -> Literal["answered", "failed"]:
    return "answered" if question.state is TaskState.DONE else "failed"


def _text(question: Task) -> tuple[str, bool]:
    """Return an ended question's answer or error, and whether the answer is truncated.

    A truncated answer ends with a note about the truncation, because some callers read only the text.
    """
    if question.state is not TaskState.DONE:
        return str(question.error) or "the user cancelled the question", False
    text = output_of(question).decode(errors="replace").strip()
    if len(text) <= MAX_ANSWER and question.output_files is None:
        return text, False
    note = f"[The answer is truncated. The user can read all of it with `zenmesh task wait {question.id[:8]} --raw`.]"
    return f"{text[:MAX_ANSWER]}\n{note}".lstrip(), True
