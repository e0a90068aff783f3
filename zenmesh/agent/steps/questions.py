"""Questions: steps whose results come from a person or a program. See `Task.ask`."""

from __future__ import annotations

import itertools
import json
from functools import partial
from typing import Any

from zenmesh.agent.attempt.step_requests import Answer
from zenmesh.agent.attempt.suspension import ENCLOSING_STEPS
from zenmesh.agent.common.waiting import Runner
from zenmesh.agent.conversion.round_trip import decode_answer
from zenmesh.agent.conversion.typed_json import json_schema
from zenmesh.agent.errors import AnswerTimeout
from zenmesh.agent.replay.remedies import Remedy
from zenmesh.agent.replay.replay import Work
from zenmesh.agent.steps.context import TaskContext
from zenmesh.agent.steps.step_results import split_arguments
from zenmesh.agent.steps.watch import Watch
from zenmesh.agent.values import InvalidValue
from zenmesh.codes import Code, Coded
from zenmesh.tracing.spans import span

MAX_TEXT = 8000  # characters; the node allows more, for the note about an invalid answer
MAX_NAME = 200
MAX_TIMEOUT_S = 366 * 24 * 3600
INVALID_NOTE = "\n\nThe previous answer was invalid: "

_PAUSES_S = (0.05, 0.15, 0.3, 0.5)  # the first pauses of `Watch.wait`; then one second
_PLAIN = {bool: "boolean", int: "integer", float: "number", str: "string"}  # these types need no pydantic


async def ask(
    context: TaskContext,
    text: str,
    answer_type: Any,
    name: str | None,
    limit: float | None,
    to: str | None,
    runner: Runner,
) -> Any:
    """Implement both `Task.ask` and `Task.ask_async`."""
    _check(text, name, limit)
    if to not in (None, "caller"):
        raise ValueError(f'`to` must be "caller" or None, not {to!r}')
    if name is None:
        default = f"{' '.join(text.split())[:60]} ({_hash([*_identity(text, to), *ENCLOSING_STEPS.get()])})"
        name = context.number_name(default, runner)
    question = _Question(context, name, text, answer_type, limit, to, runner)
    work = Work(look_up=question.look_up, perform=question.ask, check=question.check, is_question=True)
    work.answer = f"the answer to {name!r}"
    advice = "this task has already asked this question: to ask it again, pass a different `name`"
    with context.names.claim(name, advice), context.suspension.working(name), span("ask", {}):
        try:
            await context.replay.run(name, runner, work)
            return question.value
        except AnswerTimeout as error:
            timeout = error  # the name stays reserved. Otherwise, a loop would receive the stored timeout forever
    raise timeout


def describe_type(annotation: Any) -> dict[str, Any]:
    """Return the JSON Schema against which the borrower checks an answer or a message."""
    is_plain = isinstance(annotation, type) and annotation in _PLAIN
    return {"type": _PLAIN[annotation]} if is_plain else json_schema(annotation, mark_decimals=True)


class _Question:
    """One question. If an answer is invalid, it is asked again as another step."""

    def __init__(
        self,
        context: TaskContext,
        name: str,
        text: str,
        answer_type: Any,
        limit: float | None,
        to: str | None,
        runner: Runner,
    ) -> None:
        self.value: Any = None  # the valid answer
        self._context = context
        self._runner = runner
        self._text = text
        self._type = answer_type
        schema = describe_type(answer_type)
        self._fields = {"text": text, "schema": schema, "timeout_s": limit, "to": to}
        self._arguments = _hash(_identity(text, to))
        self._later_steps = (f"{name} #{number}" for number in itertools.count(2))
        self._step = name

    async def look_up(self) -> Answer | None:
        """Return the valid answer or the timeout, if either is already stored."""
        while (stored := await self._context.requests.find(self._step, self._runner)) is not None:
            if self._accept(stored):
                return stored
        return None

    async def ask(self) -> Answer:
        """Wait for a valid answer or the timeout. Raises `Interrupted` to suspend the task."""
        while not self._accept(stored := await self._await_answer()):
            pass
        return stored

    def check(self, stored: Answer) -> None:
        if stored.get("failed"):
            raise AnswerTimeout(f"nobody answered the question in time: {self._text[:200]}")

    def _accept(self, stored: Answer) -> bool:
        """Return False if an answer is invalid, and prepare to ask again."""
        self._context.check_same(self._step, stored, "ask", split_arguments(stored)[0])
        if stored.get("arguments") != self._arguments:
            text = (
                f"the stored answer {self._step!r} belongs to a different question. A question's text must be the"
                " same in every attempt: compute its variable parts in a step"
            )
            remedy = Remedy("apply the answer to the new text", "Restore the text, or give the question a new name")
            self._context.replay.refuse_outcome(Coded(Code.STALE_ANSWER, text), remedy)
        if stored.get("failed"):
            return True
        try:
            self.value = decode_answer(stored["value"], self._type, self._context.use_hints(stored))
        except InvalidValue as error:  # a schema cannot express every rule, such as a custom validator
            self._fields["text"] = self._text + INVALID_NOTE + str(error)[:1000]
            self._step = next(self._later_steps)
            return False
        return True

    async def _await_answer(self) -> Answer:
        context, runner = self._context, self._runner
        fields = {"question": dict(self._fields), "arguments": self._arguments}
        request = partial(context.requests.request, "get_step", self._step, runner, **fields)
        if not (stored := await request())["found"]:
            with context.suspension.waiting("questions", self._step):
                watch, pauses = Watch(context, runner), itertools.chain(_PAUSES_S, itertools.repeat(1.0))
                while not stored["found"]:
                    await watch.wait([self._step], partial(next, pauses))
                    stored = await request()
        return stored


def _check(text: object, name: object, limit: float | None) -> None:
    if not isinstance(text, str) or not isinstance(name, (str, type(None))):
        raise TypeError("a question and its name must be strings")
    if not text.strip() or len(text) > MAX_TEXT:
        raise ValueError(f"a question must have 1 to {MAX_TEXT:,} characters")
    if name is not None and not 0 < len(name) <= MAX_NAME:
        raise ValueError(f"a question's name must have 1 to {MAX_NAME} characters")
    if limit is not None and not 0 < limit <= MAX_TIMEOUT_S:
        raise ValueError(f"timeout must be greater than 0 and at most {MAX_TIMEOUT_S} seconds")


def _identity(text: str, to: str | None) -> list[str]:
    """Return what identifies a question. A caller's answer must never count as the owner's."""
    return [text] if to is None else [text, f"\x1eto {to}"]


def _hash(parts: list[str]) -> str:
    import hashlib

    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:16]
