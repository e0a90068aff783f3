"""The stored form of a step's result."""

from __future__ import annotations

import json
import sys
import time
from contextlib import suppress
from typing import Any

from zenmesh.agent.attempt.step_requests import MAX_RESULT, Answer, size_of
from zenmesh.agent.conversion.round_trip import Use, decode, encode, encode_with_text
from zenmesh.agent.conversion.typed_json import serialize
from zenmesh.agent.errors import Failed
from zenmesh.agent.values import InvalidValue

WITH_WRITES = "streamed"  # the kind of a step whose stored value is the pair of its result and its writes
# The kind of a once-only step whose result does not survive its conversion to JSON and back. The stored value is like
# that of `WITH_WRITES`, but its first item is an object with the `problem` and, if there is one, the result's `json`.
# If even that would be wrong, as with a masked secret, it is under `partial`, where only a person reads it.
INEXACT = "inexact"


def split_arguments(stored: Answer) -> tuple[str, str]:
    """Return the two hashes of a stored step's `Fingerprint`. Before 0.10, a step had only the first."""
    data, _, paths = stored.get("arguments", "").partition(":")
    return data, paths


def split_value(stored: Answer) -> tuple[Any, list[object]]:
    """Return a stored step's result, and the values that the step passed to `Task.write`."""
    result, writes = stored["value"] if stored.get("kind") in (WITH_WRITES, INEXACT) else (stored["value"], [])
    return result, writes


def load_result(name: str, data: object, hints: str, result_type: Any) -> Any:
    """Return a step's stored result as a `result_type`."""
    try:
        return decode(data, result_type, hints, Use.STEP)
    except InvalidValue as error:
        raise InvalidValue(f"the stored result of step {name!r} does not match its type: {error}") from None


def describe_result(
    name: str, result_type: Any, arguments: str, writes: list[object], result: object, began: float
) -> Answer:
    """Return the fields of the `put_step` message for a function's result."""
    try:
        encoded, text = encode_with_text(result, Use.STEP, result_type)
        value_json = text.encode()  # raises for invalid Unicode
    except (TypeError, ValueError) as error:
        kind = InvalidValue if isinstance(error, ValueError) else TypeError
        raise kind(f"cannot store the result of step {name!r}: {error}") from None
    if len(value_json) > MAX_RESULT:
        raise Failed(
            f"the result of step {name!r} has {len(value_json):,} bytes as JSON, which exceeds the limit of"
            f" {MAX_RESULT >> 20} MiB: store the data elsewhere and return a reference to it"
        )
    fields = encoded.fields | _describe_call(arguments, began)
    if not writes:
        return {**fields, "value_json": value_json}
    if (size := size_of(value := [encoded.data, list(writes)])) > MAX_RESULT:
        raise Failed(
            f"the result and the writes of step {name!r} have {size:,} bytes as JSON, which exceeds the limit of"
            f" {MAX_RESULT >> 20} MiB: split the step, or write outside it"
        )
    return {**fields, "value": value, "kind": WITH_WRITES}


def describe_action(
    name: str, result_type: Any, arguments: str, writes: list[object], result: object, began: float
) -> Answer:
    """Like `describe_result`, but record an unconvertible result instead of raising, since the action has run."""
    try:
        return describe_result(name, result_type, arguments, writes, result, began)
    except Failed as error:
        raise Failed(f"{error}. The step's action has completed, and will not run again") from None
    except Exception as error:  # a validator or a serializer may raise anything
        record = {"problem": str(error).encode(errors="replace")[:1000].decode(errors="ignore")}
    with suppress(Exception):  # the function may have closed or replaced sys.stderr
        sys.stderr.write(
            f"warning: {record['problem']}. The action has completed, and this attempt continues with its result. A"
            " later attempt needs `happened` to obtain the result\n"
        )
    candidates: list[list[object]] = [[record, list(writes)], [record, []]]
    with suppress(Exception):
        size_of(form := _describe_json_form(result, result_type))  # raises for invalid Unicode
        candidates.insert(0, [record | form, list(writes)])
    value = next(one for one in candidates if size_of(one) <= MAX_RESULT)
    return {**_describe_call(arguments, began), "value": value, "kind": INEXACT}


def _describe_call(arguments: str, began: float) -> Answer:
    return {"arguments": arguments, "duration_ms": round(1000 * (time.monotonic() - began))}


def _describe_json_form(result: object, result_type: Any) -> Answer:
    with suppress(Exception):
        result = serialize(result, result_type)[0]  # its annotation may declare that some text is a secret
    try:
        return {"json": encode(result, Use.STEP).data}
    except InvalidValue:
        return {"partial": json.loads(serialize(result, Any)[1], parse_constant=str)}
