"""Opens, answers and expires the durable questions of this node's tasks.

    STEP with a question ──► QUESTION record ──task/answer, or the timeout──► a stored step, and the task resumes

The agent then sends a `wait` request, which is answered when the question closes, or it suspends the task. Only the
step records the answer, so the first answer is final, and every later attempt receives it.

A question is also shown on the task's ancestors, and can be answered through them, because a client usually knows
only the task that it submitted.

An answer without an ID applies only to the task's first question to this node's user. Once that has closed, the node
cannot know which question the sender has read.

A named sleep is a question that is never shown, and whose timeout is a successful result. A wait for a message is not
shown either, and ends when `mailbox/service.py` has stored its step.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from itertools import dropwhile, islice
from typing import Annotated

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.api.same_input import digest_json
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.notices import TaskAsks, TaskEnded, TaskSuspended
from lending.protocol.borrower.questions.forms import Form, InvalidAnswer
from lending.protocol.borrower.questions.index import AskedQuestion
from lending.protocol.borrower.questions.outcomes import Outcome, QuestionOutcomes
from lending.protocol.borrower.questions.rows import listed_question, question_event
from lending.protocol.borrower.questions.typed_text import decode_json
from lending.protocol.borrower.records.task import SUMMARY, Answerer, Task
from lending.protocol.borrower.steps.durable_steps import StepLimit, Steps
from lending.protocol.commands.task_commands import Cursor, Id, TaskAnswer, TaskOperation, TaskState, Type
from lending.protocol.common.task_events import Answered, escaped
from lending.protocol.effects.agent_io import StepQuestion, StepResult
from lending.protocol.messages.step_messages import StepRequest
from mesh.protocol.commands import FailureKind, ServiceOperation, operation
from mesh.protocol.core.service import OnCommand, OnNotice
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.errors import StoreError
from wire.ids import PeerId, sha256
from wire.text import shortened
from wire.time import MILLISECOND, Instant, seconds
from wire.types import KIB, MIB
from zenmesh import results
from zenmesh.agent_contract import MAX_WAITS, TOO_MANY_WAITS
from zenmesh.codes import Code, Coded
from zenmesh.common.consent import DURABLE

MAX_OPEN = 50_000
MAX_OPEN_BYTES = 64 * MIB
MAX_ANSWER = 256 * KIB  # as JSON
MAX_DURATION_MS = 1 << 40  # of a step
KEPT_TEXT = 1000  # characters of a question that are stored with its answer
MAX_CLOSED = 1000  # closed questions in memory. See also `outcomes.py`
CHECK_CLOCK = seconds(600)  # the monotonic clock may stop while the machine sleeps
RETRY_AFTER = seconds(5)

_ANSWERED = "has already been answered differently"
_EXPIRED = "has timed out"
_WITHDRAWN = "has been withdrawn"


@operation("question/list")
class ListQuestions(ServiceOperation):
    """List the open questions that workers have asked with `task.ask`, oldest first."""

    task: Id | None = None
    """Only list the questions of this task and its subtasks."""
    limit: Annotated[int, Meta(ge=1, le=1000)] = 100
    """The maximum number of questions to return."""
    after: Cursor | None = None
    """The `next` cursor of the previous response. If null, start with the oldest question."""
    for_callers: bool = False
    """List the questions that this node's hosted agents have sent to their callers, instead of those for you."""


@operation("question/shown")
class ShownQuestion(TaskOperation):
    """Record or look up which question was last shown to the client that submitted a task.

    This is for gateways such as `zenmesh a2a`, whose clients answer without a question ID.
    """

    id: Type | None = None
    """The ID of the question that is being shown. If null, nothing is recorded."""


class DurableQuestions(TaskService):
    """Maintains `Tasks.questions`, and stores each question's outcome as a step."""

    name = "questions"

    def __init__(self, borrower: BorrowerState, steps: Steps) -> None:
        super().__init__(borrower)
        self._steps = steps
        self._open = self._tasks.questions
        self._closed: dict[str, AskedQuestion] = {}
        self._outcomes = QuestionOutcomes(self._context, self._store)
        self._number = 0
        self._announced: set[str] = set()  # tasks that cause no further notification until the user has answered
        self._held: dict[str, tuple[PeerId, StepRequest]] = {}  # by question ID: the `wait` of a running task
        steps.on_question = self._ask
        steps.hold_for_question = self._hold

    def commands(self) -> Mapping[type, OnCommand]:
        return {ListQuestions: refusable(self._list), ShownQuestion: refusable(self._shown)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {TaskEnded: self._on_ended, TaskSuspended: self._on_suspended}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.QUESTION:
            self._keep(cbor.decode_as(body, AskedQuestion))
        return kind is RecordKind.QUESTION

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.QUESTION, cbor.encode_struct(one)) for one in (*self._closed.values(), *self._open)]

    def begin(self, now: Instant, out: Outbox) -> None:
        """Restart the timeouts, and finish the changes that a crash has interrupted between two records."""
        for question in list(self._open):
            if (task := self._store.active(question.task)) is None:
                self._close(question, _WITHDRAWN, "", now, out)
            elif question.awaits_message:
                with suppress(StoreError):
                    self.end_wait(task, question.name, now, out)
            else:
                self._plan_expiry(question, now)
        active = self._store.all_active()
        parents = {task.parent for task in active}
        for task in active:
            if task.id not in parents and not self._open.of(task.id):
                self._tasks.wake(task, now, out)

    def _keep(self, question: AskedQuestion) -> None:
        self._number = max(self._number, question.number)
        if question.closed:
            self._open.discard(question.id)
            if not question.is_timer:
                self._closed[question.id] = question
            if len(self._closed) > MAX_CLOSED:
                del self._closed[next(iter(self._closed))]
        elif question.id not in self._closed:
            self._open.add(question)

    def _save(self, question: AskedQuestion, now: Instant, out: Outbox) -> None:
        self._store.commit(now, out)
        out.persist(RecordKind.QUESTION, cbor.encode_struct(question))
        self._keep(question)

    def _show(self, question: AskedQuestion, answer: str | None, now: Instant, out: Outbox) -> None:
        """Add the question, or the text that closes it, to the events of its task and of that task's ancestors."""
        if question.is_timer:
            return
        event = question_event(question) if answer is None else Answered(id=question.id, text=answer)
        for task in filter(None, map(self._store.active, (question.task, *question.callers))):
            if answer is None and self._store.live(task).stream:  # the text so far may explain the question
                self._store.save_stream(task, end_line=True)
            self._tasks.show(task, event, now, out)

    # opening

    def _ask(self, task: Task, name: str, asked: StepQuestion | None, now: Instant, out: Outbox) -> None:
        """Open the question for a step that has no result, unless it is open. None withdraws it. Raises StepLimit."""
        if (known := self._open.named(task.id, name)) is not None:
            before = known.text, known.schema, known.arguments, known.to_caller
            if asked and before == (asked.text, asked.schema, asked.arguments, asked.to_caller):
                return
            self._close(known, _WITHDRAWN, "withdrawn", now, out)
        if asked is None:
            return
        self._check(task, asked)
        wall_ms = self._context.wall_ms(now)
        question = AskedQuestion(
            id=DURABLE + self._context.rng.bytes(6).hex(),
            task=task.id,
            callers=tuple(ancestor.id for ancestor in self._store.ancestors(task)),
            number=self._number + 1,
            name=name,
            arguments=asked.arguments,
            text=asked.text,
            schema=asked.schema,
            asked_ms=wall_ms,
            expires_ms=asked.timeout_ms and wall_ms + asked.timeout_ms,
            to_caller=asked.to_caller,
            is_forwarded=asked.to_caller and task.terms.request is not None,
        )
        self._save(question, now, out)
        self._plan_expiry(question, now)
        self._show(question, None, now, out)
        if question.is_for_user and task.id not in self._announced:
            self._announced.add(task.id)
            out.notify(TaskAsks(task))

    def _check(self, task: Task, asked: StepQuestion) -> None:
        if len(self._open.of(task.id)) >= MAX_WAITS:
            raise StepLimit(TOO_MANY_WAITS)
        if len(self._open) >= MAX_OPEN or self._open.size >= MAX_OPEN_BYTES:
            raise StepLimit(
                f"the borrower has reached its limit of {MAX_OPEN:,} open questions, or {MAX_OPEN_BYTES // MIB} MiB"
            )
        with suppress(ValueError):
            if isinstance(decode_json(asked.schema), dict):
                return
        raise StepLimit("the schema of an answer must be a JSON object, nested at most 64 levels deep")

    def _hold(self, task: Task, request: StepRequest) -> bool:
        question = self._open.named(task.id, request.name)
        if question is None or self._steps.outcome(task, request.name):  # a crash may have left the question open
            return False
        self._held[question.id] = PeerId(task.lender), request
        return True

    # closing

    def end_wait(self, task: Task, name: str, now: Instant, out: Outbox) -> None:
        """Resume a task if it is waiting for the message `name`, and that is stored. Raises StoreError."""
        if (wait := self._open.named(task.id, name)) is not None and (stored := self._steps.get(task, name)):
            self._conclude(wait, stored.result.value, now, out)

    def _remember(
        self, question: AskedQuestion, why: str, reply: bytes, answer: bytes | None, now: Instant, out: Outbox
    ) -> None:
        outcome = Outcome(id=question.id, closed=why, reply=reply)
        if answer is not None:
            outcome = replace(outcome, schema=question.schema, digest=digest_json(answer))
        for id_ in (question.task, *question.callers):
            with suppress(StoreError):  # only an ended task is read from the archive
                if (task := self._store.get(id_)) is not None:
                    self._outcomes.save(task, outcome, now, out, is_for_user=question.is_for_user)

    def _close(
        self,
        question: AskedQuestion,
        why: str,
        shown: str,
        now: Instant,
        out: Outbox,
        reply: bytes = b"",
        answer: bytes | None = None,
    ) -> None:
        self._context.timers.cancel(("expire question", question.id))
        closed = AskedQuestion(id=question.id, task=question.task, callers=question.callers, closed=why, reply=reply)
        if question.is_timer:
            closed = replace(closed, name=question.name)
        else:
            closed = replace(closed, is_forwarded=question.is_forwarded)
            self._remember(question, why, reply, answer, now, out)
        self._save(closed, now, out)
        self._show(question, shown, now, out)
        if (held := self._held.pop(question.id, None)) is not None:
            self._context.timers.set(("held step", question.id), now + 1, partial(self._steps.handle, *held))
        for caller in filter(None, map(self._store.active, question.callers)):
            self._tasks.deadlines.limit_suspension(caller, now)

    def _settle(
        self,
        question: AskedQuestion,
        value: bytes | None,
        now: Instant,
        out: Outbox,
        answerer: Answerer | None = None,
        hints: str = "",
    ) -> bytes | None:
        """Store the answer `value`, or a timeout if it is None. Return the outcome that is stored.

        The outcomes differ only if this node crashed after it stored an answer. Raises Refused and StoreError.
        """
        task = self._store.active(question.task)
        assert task is not None, "a question is closed when its task ends"
        open_ms = min(max(0, self._context.wall_ms(now) - question.asked_ms), MAX_DURATION_MS)
        has_failed = value is None and not question.is_timer
        result = StepResult(value or b"null", question.arguments, "ask", failed=has_failed, duration_ms=open_ms)
        result = result if value is None else msgspec.structs.replace(result, hints=hints)
        try:
            text, answerer = question.text[:KEPT_TEXT], None if value is None else answerer
            stored = self._steps.settle(task, question.name, result, now, out, text, answerer).result
        except StepLimit as error:
            self._tasks.terminate(task, TaskState.FAILED, str(error), now, out)
            raise Refused(FailureKind.REJECTED, f"task {task.id[:8]} has failed: {error}") from None
        if question.is_for_user:
            self._announced.discard(task.id)
        return None if stored.failed else stored.value

    def _conclude(
        self, question: AskedQuestion, stored: bytes | None, now: Instant, out: Outbox, reply: bytes = b""
    ) -> None:
        if task := self._store.active(question.task):
            self._tasks.wake(task, now, out)
        if stored is None:
            self._close(question, _EXPIRED, "timed out", now, out)
        else:
            self._close(question, _ANSWERED, stored[: 4 * SUMMARY].decode(errors="ignore"), now, out, reply, stored)

    def _plan_expiry(self, question: AskedQuestion, now: Instant, latest: Instant | None = None) -> None:
        """Set the timeout's timer. `latest` ends the question even if the wall clock has been set back."""
        if question.expires_ms:
            latest = latest or now + (question.expires_ms - question.asked_ms) * MILLISECOND
            left = (question.expires_ms - self._context.wall_ms(now)) * MILLISECOND
            at = now + max(1, min(left, latest - now, CHECK_CLOCK))
            self._context.timers.set(("expire question", question.id), at, partial(self._expire, question, latest))

    def _is_due(self, question: AskedQuestion, now: Instant) -> bool:
        return 0 < question.expires_ms <= self._context.wall_ms(now)

    def _expire(self, question: AskedQuestion, latest: Instant, now: Instant, out: Outbox) -> None:
        if now < latest and not self._is_due(question, now):
            self._plan_expiry(question, now, latest)
            return
        try:
            self._conclude(question, self._settle(question, None, now, out), now, out)
        except StoreError:
            again = partial(self._expire, question, latest)
            self._context.timers.set(("expire question", question.id), now + RETRY_AFTER, again)
        except Refused:
            return  # the task has failed, which closes the question

    def _on_ended(self, notice: TaskEnded, now: Instant, out: Outbox) -> None:
        self._announced.discard(notice.task.id)
        for question in self._open.of(notice.task.id):
            self._held.pop(question.id, None)
            self._close(question, _WITHDRAWN, "withdrawn", now, out)

    def _on_suspended(self, notice: TaskSuspended, now: Instant, out: Outbox) -> None:
        """Withdraw the questions that the task no longer waits for, such as those of an earlier attempt."""
        for question in self._open.of(notice.task.id):
            self._held.pop(question.id, None)
            if question.name not in notice.questions:
                self._close(question, _WITHDRAWN, "withdrawn", now, out)

    # commands

    def _list(self, request_id: int, operation: ListQuestions, now: Instant, out: Outbox) -> None:
        among = self._open if operation.task is None else self._open.under(self._answers.find(operation.task).id)
        found = [one for one in among if not one.is_timer and one.is_forwarded == operation.for_callers]
        later = dropwhile(lambda question: question.number <= (operation.after or 0), found)
        page = list(islice(later, operation.limit + 1))
        tasks = ((question, self._store.active(question.task)) for question in page[: operation.limit])
        rows = [
            listed_question(question, task, self._store.ancestors(task), self._tasks.offers.name_of)
            for question, task in tasks
            if task is not None
        ]
        cursor = page[-2].number if len(page) > operation.limit else None
        self._answers.reply(request_id, results.QuestionList(questions=rows, total=len(found), next=cursor), now, out)

    def _shown(self, request_id: int, operation: ShownQuestion, now: Instant, out: Outbox) -> None:
        task = self._answers.find(operation.task)
        if operation.id is not None:
            self._outcomes.note_shown(task, operation.id, now, out)
        if not (id_ := self._outcomes.last_shown(task)) and (closed := self._find_outcome(task, None)):
            id_ = closed.id
        self._answers.reply(request_id, results.ShownQuestion(id=id_ or None), now, out)

    def answer(
        self, task: Task, operation: TaskAnswer, now: Instant, out: Outbox, *, from_caller: bool = False
    ) -> bool:
        """Handle `task/answer` if it refers to a durable question, and otherwise return False. Raises Refused.

        `from_caller` means that the answer comes from the caller of a hosted agent, instead of from a client.
        """
        bound = self._outcomes.question_for(task, operation.key) if operation.key else ""
        if bound and operation.id not in (None, bound):
            why = f"the key {operation.key!r} was already used to answer a different question of task {task.id[:8]}"
            raise Refused(FailureKind.REJECTED, Coded(Code.KEY_REUSED, why))
        id_ = bound or operation.id
        if not (id_.startswith(DURABLE) if id_ else not self._store.question(task)):
            return False
        named = [one for one in self._open.under(task.id) if one.id == id_ and not one.is_timer]
        found = named if id_ else self._open.answerable(task.id)
        if not (id_ or found) and any(one.is_forwarded for one in self._open.under(task.id)):
            why = f"task {task.id[:8]} has no open question for you: it waits for an answer from its caller"
            raise Refused(FailureKind.REJECTED, why)
        if len(found) > 1:
            why = f"task {task.id[:8]} has {len(found)} open questions: choose one with --question (in Python: id)"
            raise Refused(FailureKind.USAGE, f"{why}. To list them, run `zenmesh task questions {task.id[:8]}`")
        if (
            found
            and id_ is None
            and (self._find_outcome(task, None) or self._outcomes.has_asked_for_other_input(task))
        ):
            asked = escaped(shortened(" ".join(found[0].text.split()), SUMMARY))
            why = f"this answer may be meant for an earlier question of task {task.id[:8]}, which now asks {asked!r}"
            raise Refused(
                FailureKind.REJECTED, f"{why}: to answer that, add --question {found[0].id} (in Python: id)"
            )
        if found:
            id_, value = found[0].id, _value_of(found[0].schema, operation)
            self._bind(task, operation.key, id_, now, out)  # first, so that no crash can leave the key free
            swarm = self._tasks.offers.name_of(task.terms.caller) if from_caller else self._context.me.name
            answerer = Answerer(swarm, operation.user or "", from_caller)
            timely = None if self._is_due(found[0], now) else value
            stored = self._settle(found[0], timely, now, out, answerer, operation.hints)
            self._conclude(found[0], stored, now, out, _hash_reply(operation) if stored == value else b"")
        elif id_ is None and (task.plan or task.next_turn):
            return False
        if (outcome := self._find_outcome(task, id_)) is None:
            if id_ is None:
                return False
            raise Refused(FailureKind.REJECTED, f"that question is no longer open in task {task.id[:8]}")
        if not _repeats(operation, outcome):
            subject = "this question" if id_ else f"task {task.id[:8]} has no open question: its last one"
            raise Refused(FailureKind.REJECTED, f"{subject} {outcome.closed}")
        self._bind(task, operation.key, outcome.id, now, out)
        return True

    def _bind(self, task: Task, key: str | None, id_: str, now: Instant, out: Outbox) -> None:
        if key and not self._outcomes.question_for(task, key):
            self._outcomes.bind(task, key, id_, now, out)

    def _find_outcome(self, task: Task, id_: str | None) -> Outcome | None:
        """Return how a question has ended, or else the task's last one to this node's user.

        A closed question may have no `Outcome`, for example because its task's archive was unreadable at the time.
        """
        closed = (one for one in reversed(self._closed.values()) if task.id in (one.task, *one.callers))
        if (
            recent := next((one for one in closed if one.id == id_ or (id_ is None and one.is_for_user)), None)
        ) is None:
            return self._outcomes.find(task, id_)
        return self._outcomes.find(task, recent.id) or Outcome(id=recent.id, closed=recent.closed, reply=recent.reply)


def _hash_reply(operation: TaskAnswer) -> bytes:
    given = operation.value.decode(errors="replace"), operation.answers, operation.text, operation.approve
    return sha256(msgspec.json.encode(given))[:16]


def _repeats(operation: TaskAnswer, outcome: Outcome) -> bool:
    """Return True if a request gives the answer that a question already has, in any spelling."""
    if outcome.reply == _hash_reply(operation):
        return True
    with suppress(Refused):
        return bool(outcome.digest) and digest_json(_value_of(outcome.schema, operation)) == outcome.digest
    return False


def _value_of(schema: bytes, operation: TaskAnswer) -> bytes:
    """Return the answer as JSON. Raises Refused if it does not have the type that the question asks for."""
    forms = bool(operation.value), bool(operation.answers), operation.text is not None, operation.approve is not None
    if sum(forms) != 1:
        raise Refused(FailureKind.USAGE, "specify the answer in exactly one way: as a value, as text, or by field")
    form = Form(schema)
    answers = {name: (one,) if isinstance(one, str) else one for name, one in (operation.answers or {}).items()}
    try:
        if operation.value:
            value = form.checked(decode_json(operation.value))
        elif operation.approve is not None:
            value = form.read_approval(operation.approve)
        else:
            value = form.read(answers, operation.text)
    except (InvalidAnswer, ValueError) as error:
        raise Refused(FailureKind.USAGE, f"invalid answer: {escaped(str(error))[:500]}") from None
    if len(text := msgspec.json.encode(value)) > MAX_ANSWER:
        raise Refused(FailureKind.USAGE, f"the answer exceeds the limit of {MAX_ANSWER // KIB} KiB")
    return text
