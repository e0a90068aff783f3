"""Stores results that are Python objects, and fails a replay that needs one which could not be stored."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from zenmesh.agent.conversion.parts import fields_of
from zenmesh.agent.conversion.round_trip import Use, decode, encode
from zenmesh.agent.conversion.typed_json import PLAIN, is_any
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.agent.steps.step_inspection import INFER, result_type_of
from zenmesh.agent.values import InvalidValue
from zenmesh.contrib._objects import Decoder, Encoder, Unstorable
from zenmesh.contrib._snapshots import Snapshot
from zenmesh.contrib._steps import attempt_local, refuse


def read_annotation(function: Any) -> Any:
    """Return the type that a tool's function declares for its result, or `PLAIN` if that cannot be used."""
    with suppress(TypeError):
        return PLAIN if function is None else result_type_of(function, INFER)
    return PLAIN


def encode_result(value: object, annotation: Any = None, *, known: Snapshot | None = None) -> dict[str, Any]:
    """Return an object as JSON data. One that cannot be stored is available only in this attempt.

    With an `annotation`, even `PLAIN`, no field with exclude=True is stored. The objects in `known` are not copied.
    """
    problem, parts = "", Snapshot(value)
    if annotation is not None and not is_any(annotation) and not any(isinstance(x, Iterator) for x in parts.opaque):
        try:
            data, hints = encode(value, Use.STEP, annotation)
            return {"json": data, "hints": hints}
        except (TypeError, ValueError) as error:
            problem = str(error)
    try:
        copied = (one for key, (one, _) in parts.nodes.items() if not (known and key in known.paths))
        for kind in {type(one) for one in copied if annotation is not None}:
            for field in (one for one in fields_of(kind) or () if one.is_excluded):
                raise Unstorable(f"{kind.__qualname__}, whose field {field.name!r} is excluded")
        return {"data": (known.create_encoder() if known else Encoder()).encode(value)}
    except Unstorable as error:
        _unstored()[key := uuid.uuid4().hex] = value
        return {"key": key, "class": str(error), **({"problem": problem} if problem else {})}


def describe_problem(stored: Any) -> str:
    """Return why `encode_result` could not store a value, or ""."""
    return stored.get("problem", f"it contains an object of the class {stored['class']}") if "key" in stored else ""


def decode_result(source: str, stored: Any, annotation: Any = PLAIN, *, known: Snapshot | None = None) -> Any:
    """Reverse `encode_result`. `source` says what has produced the object, such as "the tool 'search'"."""
    problem = f"{describe_problem(stored)}. Return only data, such as an ID, or a type that the function declares"
    try:
        if "json" in stored:
            return decode(stored["json"], annotation, stored["hints"], Use.STEP)
        if "data" in stored:
            return Decoder(known.resolve if known else None).decode(stored["data"])
    except (Unstorable, InvalidValue) as error:
        problem = str(error)
    if stored.get("key") not in _unstored():
        refuse(f"the task cannot resume, because the result of {source} cannot be restored: {problem}")
    return _unstored()[stored["key"]]


def _unstored() -> dict[str, object]:
    task = CURRENT_TASK.get()
    assert task is not None
    return attempt_local(task, _unstored, dict)
