"""The part of the `lines` contract with which an agent stores the results of its steps at the borrower.

    agent → {"op": "get_step", "task": "t1", "id": 1, "name": "assess"}
    node  → {"op": "step", "task": "t1", "id": 1, "found": false, "count": 0}
    agent → {"op": "put_step", "task": "t1", "id": 2, "name": "assess", "value": {…}}
    node  → {"op": "step", "task": "t1", "id": 2, "found": false, "count": 1}      now it is durable

`found` is true if the answer includes a result that was stored earlier. The agent must then use that result.

`call`, `wait_call` and `cancel_call` control a subtask whose outcome the borrower stores as the step's result.

A `get_step` message can carry a `question`. If the step has no result, the borrower asks its user, and stores the
answer as the result. `wait_call` with the same name waits for that. A question with a timer's name is shown to
nobody, and `cancel_timer` withdraws it.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable
from typing import Annotated, Any, Literal, NamedTuple

import msgspec
from msgspec import Meta

from lending.agents.context import is_json
from lending.protocol.common.hints import Hints
from lending.protocol.effects.agent_io import (
    MAX_ANSWER_SCHEMA,
    MAX_CALL_OPTIONS,
    MAX_LARGE_STEP,
    MAX_STEP_VALUE,
    AnswerStep,
    RunTask,
    StepArguments,
    StepAsked,
    StepCaptures,
    StepDuration,
    StepKind,
    StepQuestion,
    StepResult,
    SubtaskRequest,
)
from lending.protocol.messages.step_messages import state_digest
from zenmesh.agent_contract import HISTORY, SESSION_STATE
from zenmesh.common.nesting import check_nesting
from zenmesh.common.structs import prepare

MAX_OPEN = 1100  # unanswered requests per run: a wait for each subtask and question, and room for other steps
MAX_OPEN_BYTES = 64 << 20  # of the results in those requests

_ACTIONS: dict[str, Literal["start", "wait", "cancel"]] = {
    "call": "start",
    "wait_call": "wait",
    "cancel_call": "cancel",
    "cancel_timer": "cancel",
}
OPS = ("get_step", "put_step", *_ACTIONS)
# Besides `kind` and `value`.
FIELDS = ("name", "once", "arguments", "captures", "failed", "duration_ms", "options", "question", "hints", "place")

_ONE_LINE = bytes.maketrans(b"\r\n", b"  ")  # in JSON, line ends occur only between tokens

Say = Callable[..., None]  # writes a message to the agent's process


class _Question(msgspec.Struct):
    text: Annotated[str, Meta(min_length=1, max_length=10_000)]
    schema: dict[str, Any] = {}
    timeout_s: Annotated[float, Meta(gt=0, le=366 * 24 * 3600)] | None = None
    to: Literal["caller"] | None = None


class _Request(msgspec.Struct):
    """The fields of an agent's message about a step, apart from `value`."""

    name: Annotated[str, Meta(min_length=1, max_length=256)]
    once: bool = False
    arguments: StepArguments = ""
    captures: StepCaptures = ""
    kind: StepKind = "step"
    failed: bool = False
    duration_ms: StepDuration = 0
    hints: Hints = ""
    place: StepArguments = ""
    options: dict[str, Any] = {}
    question: _Question | None = None


prepare(_Request)


class _Waiting(NamedTuple):
    say: Say
    id: object
    size: int
    is_session_state: bool = False


class DurableSteps:
    """Validates the step requests of one run, and returns each answer to the process that sent the request."""

    def __init__(self, order: RunTask, report: Callable[[StepAsked], None]) -> None:
        self.is_used = bool(order.session_state)  # the agent has sent a request, or has its answers in advance
        self.has_history = False  # it has written a part of its history
        self.session_state = b""  # the digest of the state that the agent has sent for its session
        self._order = order
        self._report = report
        self._calls = itertools.count(1)
        self._waiting: dict[int, _Waiting] = {}
        self._waiting_size = 0

    def list_advance_answers(self) -> dict[str, object]:
        """Return the fields of a run's first `task` message that save the agent some requests."""
        state = self._order.session_state
        return {"session_state": msgspec.Raw(state.translate(_ONE_LINE))} if state and _is_usable(state) else {}

    def request(self, op: str, id_: object, fields: dict[str, object], text: bytes, say: Say) -> None:
        """Forward one of the messages in `OPS`, or refuse it if it is invalid. `text` is the message's `value`."""
        value = text if op in ("put_step", "call") else None
        waiting = _Waiting(say, id_ if isinstance(id_, int | str) else None, len(value or b""))
        try:
            fields = {name: field for name, field in fields.items() if field is not None}
            request = msgspec.convert(fields, _Request)
            self._check_limits(value or b"null", MAX_LARGE_STEP if op == "put_step" else MAX_STEP_VALUE)
            subtask = _subtask(_ACTIONS[op], request, value) if op in _ACTIONS else None
            question = _question(request) if op == "get_step" else None
        except (ValueError, msgspec.ValidationError, RecursionError) as error:
            self._reply(waiting, error=str(error))
            return
        details = request.arguments, request.kind, request.failed, request.duration_ms, request.captures
        result = StepResult(text, *details, hints=request.hints, place=request.place) if op == "put_step" else None
        self.is_used = True
        self.has_history |= result is not None and request.name.startswith(HISTORY)
        if result is not None and request.name == SESSION_STATE:
            self.session_state, waiting = state_digest(text), waiting._replace(is_session_state=True)
        self._waiting[call := next(self._calls)] = waiting
        self._waiting_size += waiting.size
        self._report(
            StepAsked(
                run=self._order.run,
                call=call,
                name=request.name,
                once=request.once,
                result=result,
                subtask=subtask,
                question=question,
            )
        )

    def answer(self, answer: AnswerStep) -> None:
        """Pass the borrower's answer on to the agent."""
        if (waiting := self._waiting.pop(answer.call, None)) is None:
            return
        self._waiting_size -= waiting.size
        if answer.error:
            self.session_state = b"" if waiting.is_session_state else self.session_state
            self._reply(waiting, error=answer.error)
        elif answer.result is None:
            subtask = {} if answer.subtask is None else {"subtask": answer.subtask}
            history = {"history": True} if answer.history else {}
            self._reply(waiting, found=False, count=answer.count, **subtask, **history)
        elif not _is_usable(answer.result.value):  # another lender stored it
            self._reply(waiting, error="the stored result is not valid JSON")
        else:
            fields = msgspec.structs.asdict(answer.result)
            fields["value"] = msgspec.Raw(answer.result.value.translate(_ONE_LINE))
            self._reply(waiting, found=True, count=answer.count, index=answer.index, **fields)

    def _check_limits(self, value: bytes, limit: int) -> None:
        if len(value) > limit:
            raise ValueError(f"the value exceeds the limit of {limit >> 20} MiB")
        if not _is_usable(value):
            raise ValueError("the value is nested too deeply, or contains a number that is out of range")
        if len(self._waiting) >= MAX_OPEN or len(value) + self._waiting_size > MAX_OPEN_BYTES:
            raise ValueError(
                f"a task can have at most {MAX_OPEN} unanswered step requests, with {MAX_OPEN_BYTES >> 20} MiB of"
                " results"
            )

    def _reply(self, waiting: _Waiting, **fields: object) -> None:
        waiting.say("step", task=self._order.task, id=waiting.id, **fields)


def _subtask(action: Literal["start", "wait", "cancel"], request: _Request, value: bytes | None) -> SubtaskRequest:
    if len(options := msgspec.json.encode(request.options)) > MAX_CALL_OPTIONS:
        raise ValueError(f"the options of a call exceed the limit of {MAX_CALL_OPTIONS} bytes")
    return SubtaskRequest(action, request.arguments, options, (value or b"").translate(_ONE_LINE), request.hints)


def _is_usable(value: bytes) -> bool:
    """Return True if `value` is JSON that an agent can decode."""
    try:
        check_nesting(value)
        if len(value) > MAX_STEP_VALUE:  # only its syntax is checked, because building it could stall the node
            return bool(msgspec.json.decode(value.decode(), type=msgspec.Raw))
    except (ValueError, msgspec.MsgspecError, RecursionError):
        return False
    return is_json(value)


def _question(request: _Request) -> StepQuestion | None:
    if (question := request.question) is None:
        return None
    if len(schema := msgspec.json.encode(question.schema)) > MAX_ANSWER_SCHEMA:
        raise ValueError(f"the schema of the answer exceeds the limit of {MAX_ANSWER_SCHEMA >> 10} KiB")
    timeout_ms = math.ceil((question.timeout_s or 0) * 1000)
    return StepQuestion(question.text, schema, timeout_ms, request.arguments, question.to == "caller")
