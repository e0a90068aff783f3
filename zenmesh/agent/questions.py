"""Questions: steps whose results come from a person or a program. See `Task.ask`."""

from __future__ import annotations

import itertools
import json
from typing import Any

from zenmesh.agent.errors import AnswerTimeout, Failed
from zenmesh.agent.steps import Answer, StepTask, Wait
from zenmesh.agent.suspension import ENCLOSING_STEPS
from zenmesh.agent.values import InvalidValue, json_schema, read_answer
from zenmesh.tracing.spans import span

MAX_TEXT = 8000  # characters; the node allows more, for the note about an invalid answer
MAX_NAME = 200
MAX_TIMEOUT_S = 366 * 24 * 3600
INVALID_NOTE = "\n\nThe previous answer was invalid: "

_POLLS_S = (0.05, 0.15, 0.3, 0.5)  # the first intervals between lookups; then one second
_PLAIN = {bool: "boolean", int: "integer", float: "number", str: "string"}  # these types need no pydantic


async def ask(task: StepTask, text: str, answer_type: Any, name: str | None, limit: float | None, wait: Wait) -> Any:
    """Implement both `Task.ask` and `Task.ask_async`. This coroutine suspends only inside `wait`."""
    _check(text, name, limit)
    is_plain = isinstance(answer_type, type) and answer_type in _PLAIN
    schema = {"type": _PLAIN[answer_type]} if is_plain else json_schema(answer_type, mark_decimals=True)
    name = name or f"{' '.join(text.split())[:60]} ({_hash([text, *ENCLOSING_STEPS.get()])})"
    advice = "this task has already asked this question: to ask it again, pass a different `name`"
    with task._steps.claim(name, advice), task._suspension.working(name), span("ask", {}):
        question, step, numbers = {"text": text, "schema": schema, "timeout_s": limit}, name, itertools.count(2)
        while True:
            stored = await _await_answer(task, step, question, _hash([text]), wait)
            if stored.get("failed"):
                break
            try:
                return read_answer(stored["value"], answer_type)
            except InvalidValue as error:  # a schema cannot express every rule, such as a custom validator
                question = {**question, "text": text + INVALID_NOTE + str(error)[:1000]}
                step = f"{name} #{next(numbers)}"
    # The name stays reserved. Otherwise, a loop that asks again would receive the stored timeout forever.
    raise AnswerTimeout(f"nobody answered the question in time: {text[:200]}")


async def _await_answer(task: StepTask, name: str, question: dict[str, Any], arguments: str, wait: Wait) -> Answer:
    """Open the question unless it has an answer, and return that answer. Raises `Interrupted` to suspend the task."""

    async def look_up() -> Answer:
        return await task._steps.get(name, wait, question=question, arguments=arguments)

    if not (stored := await look_up())["found"]:
        with task._suspension.waiting("questions", name):
            intervals = itertools.chain(_POLLS_S, itertools.repeat(1.0))
            while not stored["found"]:
                await task._suspension.suspend_if_idle(wait)
                await wait(lambda: task._interrupted, next(intervals))
                stored = await look_up()
    if (stored.get("kind"), stored.get("arguments")) != ("ask", arguments):
        raise Failed(
            f"the stored answer {name!r} belongs to a different question. A question's text must be the same in every"
            " attempt: compute its variable parts in a step"
        )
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


def _hash(parts: list[str]) -> str:
    import hashlib

    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:16]
