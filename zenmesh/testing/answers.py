"""Scripted answers to the questions that a worker asks in a test."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from zenmesh.agent.questions import INVALID_NOTE
from zenmesh.agent.values import to_json
from zenmesh.common.waiting import resolve

Answers = Sequence[object] | Mapping[str, object] | Callable[[str], object]


def scripted_step(answers: Answers, lookup: Mapping[str, Any], position: int) -> dict[str, Any]:
    """Return the step that answers the question in a `get_step` message. `position` counts the earlier questions."""
    __tracebackhide__ = True
    name, (text, _, problem) = lookup["name"], lookup["question"]["text"].partition(INVALID_NOTE)
    if problem:
        raise AssertionError(f"the scripted answer to {text!r} is invalid: {problem}")
    if callable(answers):
        found = [resolve(answers(text), "run_worker_async")]
    elif isinstance(answers, Mapping):
        found = [answers[key] for key in (name, text) if key in answers]
    else:
        found = list(answers[position : position + 1])
    if not found:
        raise AssertionError(f"the worker asked {text!r}, but `answers` has no answer to it")
    timed_out = isinstance(found[0], type) and issubclass(found[0], TimeoutError)
    if timed_out and lookup["question"]["timeout_s"] is None:
        raise AssertionError(f"the question {text!r} cannot time out, because the worker gave it no timeout")
    value = None if timed_out else to_json(found[0])
    return {"kind": "ask", "arguments": lookup["arguments"], "failed": timed_out, "value": value}
