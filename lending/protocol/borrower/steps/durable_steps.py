"""Stores the results of a task's steps, so that a later attempt does not compute them again.

A step is an `Effect` record, so it is journaled, replicated, archived and removed like a once-only effect. Its key
includes a hash of the task's input: a task that reuses a key with the same input inherits the steps, and one with
other input does not. A once-only step is instead stored in the record of its effect, which ignores the input.

The first result that is stored under a name is final. A failed call and a question that timed out are final only for
their task, so that a task that reruns it tries them again.

A Python worker keeps its history of exceptions and their order in steps with reserved names (see
`zenmesh/agent/replay/history_store.py`). This node does not read them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress

from msgspec.structs import replace

from lending.protocol.borrower.notices import HandlersRegistered
from lending.protocol.borrower.records.attempt import task_of
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Answerer, Effect, Task
from lending.protocol.borrower.scheduling.cancellations import Cancellations
from lending.protocol.borrower.steps.places import StepPlaces
from lending.protocol.borrower.steps.replay_warnings import (
    add_encoded_warnings,
    add_reported_warning,
    call_warnings_name,
)
from lending.protocol.borrower.steps.step_pages import StepPages
from lending.protocol.borrower.steps.step_parts import StepParts
from lending.protocol.effects.agent_io import MAX_STEP_VALUE, StepQuestion, StepResult, SubtaskRequest
from lending.protocol.effects.archive_io import STEP_PREFIX
from lending.protocol.messages.large_steps import PARTS_MISSING, is_part
from lending.protocol.messages.senders import Sender, guarded
from lending.protocol.messages.step_messages import StepAnswer, StepPart, StepRequest, StoredStep
from lending.protocol.messages.task_messages import OutputAck, TaskCancel
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.service import Inbound, Service
from mesh.protocol.outbox import Outbox
from wire.errors import CorruptLog, StoreError, ZenmeshError
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MessageType
from zenmesh.agent_contract import (
    AT_PLACE,
    CANCELLING,
    HAS_HANDLERS,
    HISTORY,
    MESSAGE,
    NEW_KEY,
    SESSION_STATE,
    STEPS_FROM,
    SUPERSEDED,
    TIMER,
    WARNING,
    Tally,
)

MAX_TALLIES = 2_000  # runs; a dropped tally is computed again
_QUERIES = (AT_PLACE, STEPS_FROM, NEW_KEY)  # names whose lookups are computed, not stored

OnSubtask = Callable[[Task, StepRequest, SubtaskRequest, Instant, Outbox], StepAnswer | None]


class StepLimit(ZenmeshError):
    """The task has reached its limit on the number or the total size of its steps."""


class Steps(Service):
    """Stores and looks up steps for the run that currently holds a task."""

    def __init__(self, context: Context, direct: Direct, store: TaskStore, cancellations: Cancellations) -> None:
        self.on_subtask: OnSubtask = lambda *_: None  # see `subtask_steps.py`
        # Answers a request about the session's state, given `StepAnswer.count`. See `sessions/service.py`.
        self.on_session_state: Callable[[Task, StepRequest, int, Instant, Outbox], StepAnswer | None] = lambda *_: (
            None
        )
        self._context = context
        self._direct = direct
        self._store = store
        self._cancellations = cancellations
        self._parts = StepParts(store)
        self._places = StepPlaces(store)
        self._pages = StepPages(store)
        self._tallies: dict[tuple[str, str], Tally] = {}  # by task ID and run
        # Opens the question for a step that has no result, or withdraws it. It raises StepLimit.
        self.on_question: Callable[[Task, str, StepQuestion | None, Instant, Outbox], None] = lambda *_: None
        # Returns True if the step has an open question, and then handles the request again when that closes.
        self.hold_for_question: Callable[[Task, StepRequest], bool] = lambda *_: False

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {
            MessageType.STEP: Heard(StepRequest, self.handle),
            MessageType.STEP_PART: Heard(StepPart, self.handle),
        }
        parties = {Sender.RUN_LENDER: self._was_given}
        return self._direct.table(guarded(self._context, heard, parties, dict.fromkeys(heard, self._refuse)))

    def get(self, task: Task, name: str) -> StoredStep | None:
        """Return the task's step `name`, or None if it has not been stored. Raises StoreError."""
        effect = self._store.effect(task.key, task.step_key(name))
        stored = None if effect is None else effect.step
        return stored if stored and self._parts.is_complete(task, stored.result, once=False) else None

    def answerer_of(self, task: Task, name: str) -> Answerer | None:
        """Return who answered the question whose step is `name`, if that is known. Raises StoreError."""
        effect = self._store.effect(task.key, task.step_key(name))
        return None if effect is None else effect.answerer

    def outcome(self, task: Task, name: str) -> StoredStep | None:
        """Like `get`, but also find the failure of a call or question. Raises StoreError."""
        return self.get(task, name) or self.get(task, _failure_name(task, name))

    def settle(
        self,
        task: Task,
        name: str,
        result: StepResult,
        now: Instant,
        out: Outbox,
        question: str = "",
        answerer: Answerer | None = None,
    ) -> StoredStep:
        """Like `put`, for the outcome of a call or question."""
        stored_as = _failure_name(task, name) if result.failed else name
        return self.outcome(task, name) or self.put(task, stored_as, result, now, out, question, answerer)

    def put(
        self,
        task: Task,
        name: str,
        result: StepResult,
        now: Instant,
        out: Outbox,
        question: str = "",
        answerer: Answerer | None = None,
    ) -> StoredStep:
        """Persist a step unless it already exists, and return the stored step. Raises StepLimit and StoreError."""
        if (stored := self.get(task, name)) is None:
            effect = Effect(
                task_key=task.key,
                key=task.step_key(name),
                run=task.run,
                number=0,
                question=question,
                answerer=answerer,
            )
            stored = self._save(task, effect, result, now, out)
            self._tally(task).repeatable += 1
        return stored

    def check_room(self, task: Task, size: int) -> None:
        """Raise StepLimit unless the task can store another step with a result of `size` bytes."""
        if error := self._tally(task).check(size, is_history=False):
            raise StepLimit(error)

    def _was_given(self, peer: PeerId, request: StepRequest | StepPart) -> bool:
        with suppress(StoreError):
            if (task := self._store.get(task_of(request.run))) is not None:
                return any((attempt.run, attempt.lender) == (request.run, peer) for attempt in task.attempts)
        return False

    def _refuse(self, peer: PeerId, request: StepRequest | StepPart, now: Instant, out: Outbox) -> None:
        answer = StepAnswer(request.run, request.number, refused=True)
        self._direct.send(peer, MessageType.STEP_ANSWER, answer, now, out)

    def handle(self, peer: PeerId, request: StepRequest | StepPart, now: Instant, out: Outbox) -> None:
        """Answer a request from a node that the run was assigned to."""
        try:
            answer = self._answer(peer, request, now, out)
        except StepLimit as error:
            answer = StepAnswer(request.run, request.number, error=str(error))
        except CorruptLog:
            answer = StepAnswer(request.run, request.number, error="the borrower's task archive is damaged")
        except StoreError:
            return  # the lender resends the request
        if answer is not None:
            self._direct.send(peer, MessageType.STEP_ANSWER, answer, now, out)

    def _answer(self, peer: PeerId, request: StepRequest | StepPart, now: Instant, out: Outbox) -> StepAnswer | None:
        if (task := self._store.get(task_of(request.run))) is None:
            return None
        is_current = not task.ended and task.run == request.run and task.on is not None
        holds_task = is_current and task.lender == peer
        if isinstance(request, StepPart):
            return self._store_part(task, peer, request, holds_task, now, out)
        if self._parts.lacks_parts(task, request):
            return StepAnswer(request.run, request.number, error=PARTS_MISSING)
        if request.result is not None and request.result.kind == "ask":  # a later attempt would trust it
            return StepAnswer(request.run, request.number, error="only the borrower can answer a question")
        if request.name.startswith(MESSAGE) and (
            request.result or (request.question and request.question.timeout_ms)
        ):
            return StepAnswer(request.run, request.number, error="only the borrower can store a message")
        if request.once:
            stored = self._complete_effect(task, peer, request, holds_task, now, out)
        elif request.name == HAS_HANDLERS and request.result is not None and task.run == request.run:
            self.put(task, request.name, request.result, now, out)  # even if the task has just been cancelled
            out.notify(HandlersRegistered(task))
        elif holds_task and self._is_new_work(task, request) and self._cancellations.on_new_work(task, now, out):
            starts_call = request.subtask is not None and request.subtask.action == "start"
            if task.ended or starts_call:  # an action that is still running may need its own steps
                return None
        if not holds_task:
            if not is_current:
                self._direct.send(peer, MessageType.TASK_CANCEL, TaskCancel(run=request.run), now, out)
            return StepAnswer(request.run, request.number, refused=True)
        if request.written:  # a question must not overtake the values before it, even after a crash
            if (arrived := self._store.live(task).stream.size_of(request.stream)) < request.written:
                self._direct.send(
                    peer, MessageType.OUTPUT_ACK, OutputAck(request.run, request.stream, arrived), now, out
                )
                return None  # the lender resends the request
            self._store.save_stream(task)
        if request.name in (SESSION_STATE, SUPERSEDED):
            return self.on_session_state(task, request, self._tally(task).repeatable, now, out)
        if request.name.startswith(_QUERIES):
            found, count = self._query(task, request.name), self._tally(task).repeatable
            return StepAnswer(request.run, request.number, StoredStep(found, count, 0) if found else None, count)
        if request.name.startswith(WARNING) and request.result and add_reported_warning(task, request.result.value):
            self._store.save(task, now)
            self._store.commit(now, out)
            shown = StoredStep(StepResult(b"null", kind="history"), 0, self._context.wall_ms(now))
            return StepAnswer(request.run, request.number, shown, self._tally(task).repeatable)
        call = request.subtask  # a subtask's `wait` has arguments, and may reuse the name of an abandoned question
        if (
            call is not None
            and call.action == "wait"
            and not call.arguments
            and self.hold_for_question(task, request)
        ):
            return None
        if call is not None and call.action != "wait" and request.name.startswith(TIMER):
            self.on_question(task, request.name, None, now, out)
            return StepAnswer(request.run, request.number, count=self._tally(task).repeatable)
        if call is not None:
            answer = self.on_subtask(task, request, call, now, out)
            return None if answer is None else replace(answer, count=self._tally(task).repeatable)
        if not request.once and request.result is None:
            stored = (self.get if request.name.startswith(HISTORY) else self.outcome)(task, request.name)
            if stored is None and request.question is not None:
                self.on_question(task, request.name, request.question, now, out)
            elif stored is not None and stored.result.kind == "call" and task.reuses_key:
                self._repeat_call_warnings(task, request.name, now, out)
        elif not request.once and request.result is not None:
            stored = self.put(task, request.name, request.result, now, out)
        if stored is None and request.result is not None:
            return StepAnswer(request.run, request.number, error="the once-only action was never requested")
        is_news = stored is not None and stored.result != request.result
        count = CANCELLING if task.is_cancelling and request.once and request.result else self._tally(task).repeatable
        return StepAnswer(request.run, request.number, stored if is_news else None, count)

    def _query(self, task: Task, name: str) -> StepResult | None:
        if name.startswith(AT_PLACE):
            return self._places.find(task, name.removeprefix(AT_PLACE))
        if name.startswith(STEPS_FROM):
            return self._pages.read(task, name.removeprefix(STEPS_FROM))
        return None if task.reuses_key or task.is_uncertain else StepResult(b"null", kind="history")

    def _is_new_work(self, task: Task, request: StepRequest) -> bool:
        """Return False for the worker's bookkeeping, and for a request that only reads or repeats a stored step."""
        if request.name.startswith((HISTORY, *_QUERIES, SESSION_STATE, SUPERSEDED)):
            return False
        if request.subtask is not None:
            return request.subtask.action != "cancel"
        return not task.is_cancelling or self.get(task, request.name) is None

    def _repeat_call_warnings(self, task: Task, name: str, now: Instant, out: Outbox) -> None:
        """A task that reuses the result of an earlier task's call inherits the warnings about it."""
        if (kept := self.get(task, call_warnings_name(name))) is not None:
            add_encoded_warnings(task, kept.result.value)
            self._store.save(task, now)
            self._store.commit(now, out)

    def _store_part(
        self, task: Task, peer: PeerId, part: StepPart, holds_task: bool, now: Instant, out: Outbox
    ) -> StepAnswer:
        """Store a part of a large result, if its sender may store the step."""
        effect = self._store.effect(task.key, part.name) if part.once else None
        if not (holds_task or (effect and _may_complete(task, effect, part.run, peer))):
            return StepAnswer(part.run, part.number, refused=True)
        if (record := self._parts.new_record(task, part, self._context.wall_ms(now))) is not None:
            tally = self._tally(task)
            if error := tally.check_size(len(part.data)):
                if effect is not None:
                    self._store.save_effect(replace(effect, done=True), now, out)
                raise StepLimit(error)
            self._store.save_effect(record, now, out)
            tally.size += record.size
        return StepAnswer(part.run, part.number)

    def _complete_effect(
        self, task: Task, peer: PeerId, request: StepRequest, holds_task: bool, now: Instant, out: Outbox
    ) -> StoredStep | None:
        """Mark a once-only effect as done with the request's result, if it has one. Return the effect's step.

        The run that holds the effect's grant may do this even after it has lost the task, because only that run
        knows the result.
        """
        effect = self._store.effect(task.key, request.name)
        if effect is None or effect.step is not None or request.result is None:
            return None if effect is None else effect.step
        if not (holds_task or _may_complete(task, effect, request.run, peer)):
            return None
        self._cancellations.on_action_done(task, now)
        try:
            return self._save(task, effect, request.result, now, out)
        except StepLimit:
            self._store.save_effect(replace(effect, done=True), now, out)
            raise

    def _save(self, task: Task, effect: Effect, result: StepResult, now: Instant, out: Outbox) -> StoredStep:
        tally = self._tally(task)
        is_history = effect.key.startswith(task.step_prefix + HISTORY)
        if result.size > MAX_STEP_VALUE:
            raise StepLimit("a result that exceeds 1 MiB together with its hints must be sent in parts")
        if error := tally.check(result.size, is_history=is_history):
            raise StepLimit(error)
        stored = StoredStep(result, tally.repeatable, self._context.wall_ms(now))
        if not is_history:  # the history also stores exceptions, which are not progress
            task.lost = task.lost_nodes = 0  # the task is making progress, so it did not cause its lost attempts
        self._store.save_effect(effect := replace(effect, done=True, step=stored), now, out)
        tally.add(effect.size, is_history=is_history)
        return stored

    def _tally(self, task: Task) -> Tally:
        if (tally := self._tallies.get((task.id, task.run))) is None:
            sizes, prefix = self._store.effect_sizes(task.key), task.step_prefix
            parts = [sizes.pop(key) for key in list(sizes) if is_part(key, prefix)]
            pages = [sizes.pop(key) for key in list(sizes) if key.startswith(prefix + HISTORY)]
            steps = [size for key, size in sizes.items() if key.startswith((prefix, task.step_key(MESSAGE)))]
            effects = [size for key, size in sizes.items() if not key.startswith(STEP_PREFIX)]
            size = sum(steps) + sum(effects) + sum(parts)
            tally = Tally(len(steps) + len(pages), len(steps) + len(effects), size, len(pages), sum(pages))
            if len(self._tallies) >= MAX_TALLIES:
                del self._tallies[next(iter(self._tallies))]
            self._tallies[task.id, task.run] = tally
        return tally


def _may_complete(task: Task, effect: Effect, run: str, peer: PeerId) -> bool:
    """Return True if the run holds the effect's grant, or began the action and has lost the grant since."""
    if (holder := effect.holder) is None:
        return False
    if holder.run == run:
        return holder.lender == peer
    return effect.run == run and (attempt := task.attempt_of(run)) is not None and attempt.lender == peer


def _failure_name(task: Task, name: str) -> str:
    """Return the name under which a failure is stored, which other tasks with the same key do not share."""
    return f"{name}\x1e{task.cleans_up or task.id}"
