"""`Task.call`: a step that another agent performs as a subtask.

The borrower submits the subtask and stores its outcome, so the worker only starts the call and waits for it.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

from zenmesh.agent.attempt.step_requests import MAX_SMALL, Answer, size_of
from zenmesh.agent.attempt.suspension import ENCLOSING_STEPS
from zenmesh.agent.common.waiting import Runner, Signal
from zenmesh.agent.conversion.round_trip import Encoded, Use, decode, encode
from zenmesh.agent.conversion.typed_json import check_annotation
from zenmesh.agent.errors import Failed
from zenmesh.agent.replay.events import CALL_GROUP
from zenmesh.agent.replay.replay import Work
from zenmesh.agent.steps.context import TaskContext
from zenmesh.agent.steps.step_inspection import hash_arguments
from zenmesh.agent.values import InvalidValue
from zenmesh.codes import Code, Coded
from zenmesh.errors import TaskCancelled, TaskFailed
from zenmesh.tracing.spans import current_headers

_PAUSE_S = 1.0  # between two requests while the subtask is waiting for a person


class Call(NamedTuple):
    """The arguments of `Task.call`."""

    type: str
    input: object
    name: str | None
    result_type: Any
    to: str | Sequence[str]
    retries: int
    deadline_s: float | None
    max_usd: float | None
    max_tokens: int | None
    schema: str | None = None
    session: str | None = None
    if_busy: str | None = None

    @property
    def options(self) -> dict[str, object]:
        """The fields of `task/submit` that the call sets."""
        options = {
            "type": self.type,
            "swarms": [self.to] if isinstance(self.to, str) else list(self.to),
            "retries": self.retries,
            "deadline_s": None if self.deadline_s is None else math.ceil(self.deadline_s),
            "max_usd": self.max_usd,
            "max_tokens": self.max_tokens,
            "schema": self.schema,
            "session": self.session,
            "if_busy": self.if_busy,
        }
        return {name: value for name, value in options.items() if value is not None}


def describe_input(call: Call) -> tuple[Encoded, str, str]:
    """Return a call's input as JSON data, the hash of its arguments, and the hash for its default name."""
    value = encode(call.input, Use.SENT)
    if size_of(value.data) + len(value.hints) > MAX_SMALL:
        raise Failed(f"the input for {call.type!r} exceeds the limit of {MAX_SMALL >> 20} MiB for a call")
    work = (call.type, call.input) if call.session is None else (call.type, call.input, call.session)
    arguments = hash_arguments(work, with_paths=True)
    # A default value can be random, or come from a new release. The call must then fail instead of running again.
    scope = hash_arguments(work, with_paths=True, with_defaults=False)
    # Identical calls are interchangeable, so it does not matter which of them gets which number.
    # A stored step skips the calls inside it, so each step numbers its own.
    scope = hash_arguments((scope, *steps)) if (steps := ENCLOSING_STEPS.get()) else scope
    return value, arguments, scope


async def run_call(context: TaskContext, call: Call, runner: Runner) -> Any:
    """Return the result of a call's subtask, or raise its failure."""
    check_annotation(call.result_type)
    value, arguments, scope = describe_input(call)
    names = (f"{call.type[:64]}:{scope[:16]}:{number}" for number in itertools.count(1))
    details = {**value.fields, "options": call.options | current_headers()}
    failure = None
    with context.names.claim(call.name or names) as name, context.suspension.working(name):
        subtask = _Subtask(context, name, call.type, arguments, runner)
        perform, group = partial(subtask.run, details), f"{CALL_GROUP}{call.type!r}"
        work = Work(look_up=subtask.look_up, perform=perform, check=subtask.check, group=group)
        work.arguments = arguments if call.name else ""  # a default name already depends on the input
        try:
            stored = await context.replay.run(name, runner, work)
        except TaskFailed as error:  # the name stays reserved, so that the same call starts a new subtask
            failure = error
    if call.name is None:
        context.replay.checks.check_number(name)
        if context.replay.warnings.has_stopped:
            context.attempt.check()
    if failure is not None:
        raise failure
    context.check_same(name, stored, "call", arguments)
    try:
        return decode(stored["value"], call.result_type, context.use_hints(stored))
    except InvalidValue as error:
        message = f"the result of {call.type!r} does not match its type: {error}"
        raise TaskFailed(Coded(Code.INVALID_RESULT, message)) from None


class _Subtask:
    """The subtask of one call."""

    def __init__(self, context: TaskContext, name: str, type_: str, arguments: str, runner: Runner) -> None:
        self._context = context
        self._name = name
        self._type = type_
        self._arguments = arguments
        self._runner = runner

    async def look_up(self) -> Answer | None:
        return await self._context.requests.find(self._name, self._runner)

    def check(self, stored: Answer) -> None:
        """Raise the subtask's failure, if it has failed."""
        if stored["failed"]:
            self._context.check_same(self._name, stored, "call", self._arguments)
            raise _failure(self._type, stored["value"])

    async def run(self, details: Answer) -> Answer:
        """Start the subtask unless an earlier attempt has, and return its stored outcome."""
        try:
            while True:
                answer = await self._request("call", **details)
                if not answer["found"]:
                    answer = await self._wait(answer["subtask"])
                if answer["found"]:
                    return answer
        except BaseException as error:
            # If the whole task is stopping, the subtask continues for the next attempt or ends with its parent.
            if not (isinstance(error, Exception) or self._context.attempt.is_stopping):
                self._context.requests.start("cancel_call", self._name, arguments=self._arguments)
            raise

    async def _wait(self, subtask: str) -> Answer:
        """Wait until the subtask has an outcome, or until the borrower no longer has it, as after a takeover.

        The borrower replies earlier only if the subtask is waiting for an answer. This task is then suspended too.
        """
        context = self._context
        with context.suspension.waiting("subtasks", subtask):
            has_paused = False
            while True:
                answer = await self._request("wait_call")
                if answer["found"] or answer["subtask"] != subtask:
                    return answer
                if has_paused:
                    await context.suspension.suspend_if_idle(self._runner)
                await context.attempt.wait(Signal(), self._runner, _PAUSE_S)
                has_paused = True

    async def _request(self, op: str, **fields: object) -> Answer:
        requests = self._context.requests
        self._context.attempt.check_running()
        answer = await requests.wait(
            requests.start(op, self._name, arguments=self._arguments, **fields), self._runner
        )
        if "error" in answer:
            raise Failed(f"the call to {self._type!r} failed: {answer['error']}")
        return answer


def _failure(type_: str, failure: Answer) -> TaskFailed:
    id_, code = failure["task"], failure["error_code"]
    if failure["cancelled"]:
        why = f": {failure['error']}" if failure["error"] else ""
        return TaskCancelled(Coded(code, f"the call to {type_!r} (task {id_[:8]}) was cancelled{why}"), id_)
    message = f"the call to {type_!r} (task {id_[:8]}) failed: {failure['error']}"
    return TaskFailed(Coded(code, message), id_, failure["exit_status"], failure["error_type"])
