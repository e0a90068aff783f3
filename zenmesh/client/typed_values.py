"""Converts the values that a client sends, and a task's result, reporting problems as zenmesh errors."""

from __future__ import annotations

from typing import Any

from zenmesh.agent.conversion.round_trip import Use, decode, encode_with_text
from zenmesh.agent.conversion.typed_json import check_annotation
from zenmesh.agent.values import InvalidValue
from zenmesh.codes import Code, Coded
from zenmesh.common.text import clean
from zenmesh.errors import TaskFailed, UsageError

_MAX_PROBLEMS = 1000  # characters; the names of the invalid fields come from another swarm


def value_fields(field: str, value: object, what: str = "value") -> dict[str, object]:
    """Return the request fields for an input, an answer or a message: `field`, and any hints. Raises UsageError."""
    return value_fields_with_text(field, value, what)[0]


def value_fields_with_text(field: str, value: object, what: str = "value") -> tuple[dict[str, object], str]:
    """Like `value_fields`, but also return the value's JSON text."""
    try:
        (data, hints), text = encode_with_text(value, Use.SENT)
    except (TypeError, ValueError, RecursionError) as error:
        raise UsageError(f"cannot encode the {what} as JSON: {error}") from None
    return {field: data, "hints": hints} if hints else {field: data}, text


def check_result_type(result_type: Any) -> None:
    """Raise UsageError if results cannot be converted to this type. Call it before waiting for a task."""
    try:
        check_annotation(result_type)
    except TypeError as error:
        raise UsageError(f"result_type: {error}") from None


def load_result(task_id: str, value: object, hints: str, result_type: Any) -> Any:
    """Return a task's result as an instance of `result_type`. Raises TaskFailed."""
    try:
        return decode(value, result_type, hints)
    except InvalidValue as error:
        problems = clean(str(error)[:_MAX_PROBLEMS])
        message = f"the result of task {task_id[:8]} does not match result_type: {problems}"
        raise TaskFailed(Coded(Code.INVALID_RESULT, message), task_id) from None
