"""`Task.call`: a step that another agent performs as a subtask.

The borrower submits the subtask and stores its outcome, so the worker only starts the call and waits for it.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from typing import Any, NamedTuple

from zenmesh.agent.errors import Failed
from zenmesh.agent.step_signatures import hash_arguments
from zenmesh.agent.steps import MAX_SMALL, Answer, StepTask, Wait, check_same, size_of
from zenmesh.agent.suspension import ENCLOSING_STEPS
from zenmesh.agent.values import InvalidValue, check_annotation, from_json, to_json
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
        }
        return {name: value for name, value in options.items() if value is not None}


async def run_call(task: StepTask, call: Call, wait: Wait) -> Any:
    """Return the result of a call's subtask, or raise its failure."""
    check_annotation(call.result_type)
    if size_of(value := to_json(call.input, allow_masks=False)) > MAX_SMALL:
        raise Failed(f"the input for {call.type!r} exceeds the limit of {MAX_SMALL >> 20} MiB for a call")
    arguments = hash_arguments((call.type, call.input), with_paths=True)
    # A default value can be random, or come from a new release. The call must then fail instead of running again.
    scope = hash_arguments((call.type, call.input), with_paths=True, with_defaults=False)
    # Identical calls are interchangeable, so it does not matter which of them gets which number.
    # A stored step skips the calls inside it, so each step numbers its own.
    scope = hash_arguments((scope, *steps)) if (steps := ENCLOSING_STEPS.get()) else scope
    names = (f"{call.type[:64]}:{scope[:16]}:{number}" for number in itertools.count(1))
    with task._steps.claim(call.name or names) as name, task._suspension.working(name):
        details = {"value": value, "options": call.options | current_headers()}
        stored = await _perform(task, name, f"the call to {call.type!r}", {"arguments": arguments}, details, wait)
    check_same(name, stored, "call", arguments)
    if stored["failed"]:
        raise _failure(call.type, stored["value"])
    try:
        return from_json(stored["value"], call.result_type)
    except InvalidValue as error:
        message = f"the result of {call.type!r} does not match its type: {error}"
        raise TaskFailed(Coded(Code.INVALID_RESULT, message)) from None


async def _perform(task: StepTask, name: str, label: str, identity: Answer, details: Answer, wait: Wait) -> Answer:
    """Start the subtask unless an earlier attempt has, and return its stored outcome."""
    try:
        while True:
            answer = await task._steps.request("call", name, wait, label, **identity, **details)
            if not answer["found"]:
                answer = await _await_subtask(task, name, label, answer["subtask"], identity, wait)
            if answer["found"]:
                return answer
    except BaseException as error:
        # If the whole task is stopping, the subtask continues for the next attempt or ends with its parent.
        if not (isinstance(error, Exception) or task._interrupted or task._ended):
            task._steps.notify("cancel_call", name, **identity)
        raise


async def _await_subtask(task: StepTask, name: str, label: str, subtask: str, identity: Answer, wait: Wait) -> Answer:
    """Wait until the subtask has an outcome, or until the borrower no longer has it, as after a takeover.

    The borrower replies earlier only if the subtask is waiting for an answer. This task is then suspended too.
    """
    with task._suspension.waiting("subtasks", subtask):
        has_paused = False
        while True:
            answer = await task._steps.request("wait_call", name, wait, label, **identity)
            if answer["found"] or answer["subtask"] != subtask:
                return answer
            if has_paused:
                await task._suspension.suspend_if_idle(wait)
            await wait(lambda: task._interrupted or task._ended, _PAUSE_S)
            has_paused = True


def _failure(type_: str, failure: Answer) -> TaskFailed:
    id_, code = failure["task"], failure["error_code"]
    if failure["cancelled"]:
        return TaskCancelled(Coded(code, f"the call to {type_!r} (task {id_[:8]}) was cancelled"), id_)
    message = f"the call to {type_!r} (task {id_[:8]}) failed: {failure['error']}"
    return TaskFailed(Coded(code, message), id_, failure["exit_status"], failure["error_type"])
