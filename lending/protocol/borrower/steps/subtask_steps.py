"""Runs a step as a subtask, and stores the subtask's outcome as the step's result.

    "start" ──► the subtask's ID        "wait" ──the subtask ends──► the stored step        "cancel"

The subtask's key derives from the step, so every attempt of the caller finds the same subtask. A failure is final
only for the calling task. A new task that reuses the caller's key runs a failed subtask again, as it would if it had
submitted the subtask with a key of its own.

With the option `detach`, "start" submits a task that outlives the caller, and stores that task's ID as the result.

A subtask whose `on_cancel` handlers have run cannot be resumed, because its steps are undone. The call then gets a
new key. That is recorded among the caller's steps, so it does not depend on how long the earlier subtasks are kept.
"""

from __future__ import annotations

import dataclasses
from functools import partial
from itertools import count

import msgspec

from lending.protocol.borrower.api.replies import Refused
from lending.protocol.borrower.api.submission import Submission, subtask_key
from lending.protocol.borrower.leases.offers import ReceivedOffers
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.borrower.steps.durable_steps import Steps
from lending.protocol.borrower.steps.replay_warnings import (
    add_replay_warning,
    call_warnings_name,
    encode_warnings,
    list_replay_warnings,
)
from lending.protocol.borrower.task_socket.deadlocks import Deadlocks
from lending.protocol.commands.task_commands import TaskState, TaskSubmit
from lending.protocol.effects.agent_io import MAX_STEP_VALUE, StepResult, SubtaskRequest
from lending.protocol.messages.step_messages import StepAnswer, StepRequest, StoredStep
from mesh.protocol.commands import FailureKind
from mesh.protocol.core.context import Context
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId, sha256
from wire.time import Instant, seconds
from zenmesh.agent_contract import CALL_RESULT_TOO_LARGE, HISTORY
from zenmesh.codes import Code, Coded
from zenmesh.common.nesting import check_value_depth

OPTIONS = frozenset(
    {"type", "swarms", "retries", "deadline_s", "max_tokens", "max_usd", "subtask_depth", "traceparent", "tracestate"}
    | {"schema", "session", "if_busy"}
)
START_OPTIONS = frozenset({"detach", "delay_s"})
ID_BYTES = 34  # as JSON
RECHECK = seconds(30)  # how often a wait confirms that its run still holds the task
MAX_ERROR = 4000  # characters of a subtask's error
_UNFINISHED_CLEANUP = (
    "its earlier subtask {} was cancelled, and has not been cleaned up: run `zenmesh task retry {}`, and then retry"
    " this task"
)

_decode_options = msgspec.json.Decoder(dict[str, object]).decode


class SubtaskSteps:
    """Answers the STEP requests that have a `subtask`. `Steps` has already checked that the sender holds the task."""

    def __init__(
        self,
        context: Context,
        store: TaskStore,
        offers: ReceivedOffers,
        tasks: Tasks,
        submission: Submission,
        deadlocks: Deadlocks,
        steps: Steps,
    ) -> None:
        self._context = context
        self._store = store
        self._offers = offers
        self._tasks = tasks
        self._submission = submission
        self._deadlocks = deadlocks
        self._steps = steps
        self._waits: dict[tuple[str, str], tuple[PeerId, StepRequest]] = {}  # by run and subtask ID
        self._waiter_ids = count(-1, -1)  # the IDs of API requests are positive
        steps.on_subtask = self._answer

    def _answer(
        self, task: Task, request: StepRequest, call: SubtaskRequest, now: Instant, out: Outbox
    ) -> StepAnswer | None:
        """Return the answer to a request, or None if it will be answered later."""
        answer = partial(StepAnswer, request.run, request.number)
        if self._offers.why_blocked(task, self._context.swarm_of(PeerId(task.lender))):
            return answer(error="the borrower no longer accepts calls from this task")
        if stored := self._steps.outcome(task, request.name):
            return answer(stored)
        if call.action == "start" and _is_detached(call):
            return self._start_detached(task, request, call, now, out)
        key = call_key(self._store, task, request.name, call.arguments)
        subtask = self._store.with_key(subtask_key(task, key))
        ended = self._store.get(subtask.cleans_up) if subtask is not None and subtask.cleans_up else subtask
        if ended is not None and _has_outcome(ended, task) and (whole := self._store.whole(ended)):
            return answer(self._store_outcome(task, request, call, whole, now, out))
        if subtask is not None and subtask.cleans_up and subtask.ended and call.action != "cancel":
            if subtask.code != Code.CLEANED_UP:
                return answer(error=_UNFINISHED_CLEANUP.format(subtask.cleans_up[:8], subtask.id[:8]))
            subtask = self._cleanup_below(subtask.cleans_up)
            if subtask is None and call.action == "start":
                self._steps.put(task, _undone_name(key), StepResult(b"null", kind="history"), now, out)
                key = call_key(self._store, task, request.name, call.arguments)
        is_cleaning_up = subtask is not None and bool(
            subtask.cleans_up
        )  # the caller waits for that, then starts again
        if call.action == "start" and not is_cleaning_up:
            try:
                subtask = self._submission.call(_options(task, call, key), task, now, out)
            except Refused as refused:
                is_busy = refused.failure.kind is FailureKind.BUSY  # the lender resends the request
                return None if is_busy else answer(error=refused.failure.message[:512])
        elif subtask is not None and call.action == "cancel" and not is_cleaning_up:
            why = Coded(Code.CALL_CANCELLED, "the task that called it stopped waiting for its result")
            self._tasks.cancel(subtask, why, now, out)
        elif call.action == "wait" and subtask is not None and not subtask.ended and not self._is_waiting(subtask):
            self._wait(task, subtask, request, now, out)
            return None
        self._store.commit(now, out)
        return answer(subtask="" if subtask is None or subtask.ended else subtask.id)

    def _start_detached(
        self, task: Task, request: StepRequest, call: SubtaskRequest, now: Instant, out: Outbox
    ) -> StepAnswer | None:
        """Submit a task, and then store its ID. If a crash loses the step, the next request finds the task."""
        self._steps.check_room(task, ID_BYTES)  # a refused step must not leave a task behind
        key = f"start:{call.arguments}:{request.name}"
        # The starter's key may have belonged to a task that was removed or has expired. Its starts do not count.
        while (known := self._store.with_key(subtask_key(task, key))) and not self._store.get(known.started_by):
            key += known.started_by or known.id
        try:
            started = self._submission.start(_options(task, call, key, START_OPTIONS), task, now, out)
        except Refused as refused:
            is_busy = refused.failure.kind is FailureKind.BUSY
            return None if is_busy else StepAnswer(request.run, request.number, error=refused.failure.message[:512])
        result = StepResult(msgspec.json.encode(started.id), call.arguments, "start")
        return StepAnswer(request.run, request.number, self._steps.put(task, request.name, result, now, out))

    def _cleanup_below(self, id_: str) -> Task | None:
        """Return an unfinished cleanup of one of a task's descendants, if there is one."""
        for cleanup in self._store.all_active():
            task = self._store.get(cleanup.cleans_up) if cleanup.cleans_up else None
            while task is not None and task.parent != id_:
                task = self._store.get(task.parent)
            if task is not None:
                return cleanup
        return None

    def _is_waiting(self, subtask: Task) -> bool:
        return bool(self._tasks.questions.under(subtask.id))

    def _wait(self, task: Task, subtask: Task, request: StepRequest, now: Instant, out: Outbox) -> None:
        """Handle the request again when the subtask has ended or is waiting for a person."""
        key = request.run, subtask.id
        is_new, self._waits[key] = key not in self._waits, (PeerId(task.lender), request)
        if not is_new:
            return

        def resume(now: Instant, out: Outbox) -> None:
            self._steps.handle(*self._waits.pop(key), now, out)

        def wake(now: Instant, out: Outbox) -> None:  # `Tasks` is in the middle of changing the subtask
            self._context.timers.set(("subtask step", key), now + 1, resume)

        id_ = next(self._waiter_ids)
        self._tasks.waiters.add(id_, [subtask], now + RECHECK, wake, now, out, lambda: self._is_waiting(subtask))
        self._deadlocks.watch(id_, task, now)

    def _store_outcome(
        self, task: Task, request: StepRequest, call: SubtaskRequest, subtask: Task, now: Instant, out: Outbox
    ) -> StoredStep:
        value = subtask.value or b"null"
        is_too_large = subtask.output_files is not None and value == b"null"
        is_too_large |= len(value) + len(subtask.result_hints) > MAX_STEP_VALUE
        failed = subtask.state is not TaskState.DONE or is_too_large
        if failed:
            error, code = subtask.error[:MAX_ERROR], subtask.code
            if subtask.state is TaskState.DONE:
                error, code = CALL_RESULT_TOO_LARGE, Code.INVALID_RESULT
            failure = {
                "task": subtask.id,
                "cancelled": subtask.state is TaskState.CANCELLED,
                "error": str(error),
                "error_code": str(code),
                "error_type": subtask.error_type or None,
                "exit_status": subtask.exit_status,
            }
            value = msgspec.json.encode(failure, enc_hook=str)
        result = StepResult(value, call.arguments, "call", failed, max(0, subtask.ended_ms - subtask.submitted_ms))
        result = msgspec.structs.replace(result, hints="" if failed else subtask.result_hints)
        warnings = self._repeat_warnings(task, subtask, now)
        if warnings and not failed:
            kept = StepResult(encode_warnings(warnings), kind="history")
            self._steps.put(task, call_warnings_name(request.name), kept, now, out)
        stored = self._steps.settle(task, request.name, result, now, out)
        self._store.mark_fetched(subtask, now)
        return stored

    def _repeat_warnings(self, task: Task, subtask: Task, now: Instant) -> list[Coded]:
        """Repeat warnings on the calling task, because few users look at a subtask that has succeeded.

        Return the replay warnings.
        """
        found = list_replay_warnings(subtask)
        warnings = [Coded(one.code, f"in the call to {subtask.type!r}, {one}") for one in found]
        for warning in warnings:
            add_replay_warning(task, warning.code, str(warning))
            self._store.save(task, now)
        return warnings


def call_key(store: TaskStore, task: Task, name: str, arguments: str) -> str:
    """Return the key with which the call `name` submits its subtask. Raises StoreError."""
    key = f"{task.input_prefix}{arguments}:{name}"  # a retry from another session state must not repeat the subtask
    while store.effect(task.key, task.step_prefix + (undone := _undone_name(key))) is not None:
        key = undone
    return key


def _undone_name(key: str) -> str:
    """Return the name of the step which records that the subtask with this key has been cleaned up."""
    return f"{HISTORY}undone:{sha256(key.encode())[:16].hex()}"


def _has_outcome(subtask: Task, caller: Task) -> bool:
    """Return True if the subtask has succeeded, or has a failure that its caller must receive."""
    is_own = subtask.ended and subtask.parent == caller.id and subtask.code != Code.CALL_CANCELLED
    return is_own or subtask.state is TaskState.DONE


def _is_detached(call: SubtaskRequest) -> bool:
    try:
        return _decode_options(call.options).get("detach") is True
    except (ValueError, msgspec.MsgspecError, RecursionError):
        return False


def _options(task: Task, call: SubtaskRequest, key: str, also: frozenset[str] = frozenset()) -> TaskSubmit:
    """Validate an agent's request for a subtask. Raises Refused."""
    if not task.subtask_depth:
        raise Refused(
            FailureKind.REJECTED,
            "this task is not allowed to call other agents: submit it with --subtask-depth (in Python:"
            " subtask_depth=)",
        )
    try:
        check_value_depth(msgspec.json.decode(call.input))
        options = _decode_options(call.options)
        if unknown := sorted(options.keys() - OPTIONS - also):
            raise ValueError(f"unknown option {unknown[0]!r}")
        options.pop("detach", None)
        submit = msgspec.convert({"subtask_depth": task.subtask_depth - 1, **options}, TaskSubmit)
    except (ValueError, msgspec.MsgspecError, RecursionError) as error:
        raise Refused(FailureKind.USAGE, f"invalid call: {error}") from None
    return dataclasses.replace(submit, input=call.input, key=key, hints=call.hints)
