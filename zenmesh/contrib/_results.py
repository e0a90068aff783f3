"""Stores results that are Python objects, and fails a replay that needs one which could not be stored."""

from __future__ import annotations

import uuid
from typing import Any

from zenmesh.agent.current import CURRENT_TASK
from zenmesh.contrib._objects import Decoder, Encoder, Unstorable
from zenmesh.contrib._steps import attempt_local, refuse


def encode_result(value: object) -> dict[str, object]:
    """Return an object as JSON data. One that cannot be stored is available only in this attempt."""
    try:
        return {"data": Encoder().encode(value)}
    except Unstorable as error:
        _unstored()[key := uuid.uuid4().hex] = value
        return {"key": key, "class": str(error)}


def decode_result(source: str, stored: Any) -> Any:
    """Reverse `encode_result`. `source` says what has produced the object, such as "the tool 'search'"."""
    problem = f"it contains an object of the class {stored.get('class')}. Return only data, such as an ID"
    try:
        if "data" in stored:
            return Decoder().decode(stored["data"])
    except Unstorable as error:
        problem = str(error)
    if stored.get("key") not in _unstored():
        refuse(f"the task cannot resume, because the result of {source} cannot be restored: {problem}")
    return _unstored()[stored["key"]]


def _unstored() -> dict[str, object]:
    task = CURRENT_TASK.get()
    assert task is not None
    return attempt_local(task, _unstored, dict)
