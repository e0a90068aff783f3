"""Converts between A2A's parts and an agent's JSON values.

A data part stores every number as a 64-bit float. A value that it would change is sent as JSON in a text part.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import Any, NamedTuple

import msgspec
from a2a.types import Part
from a2a.utils.errors import ContentTypeNotSupportedError, InvalidParamsError
from google.protobuf.json_format import MessageToDict, ParseDict

TEXT, JSON = "text/plain", "application/json"
_EXACT_BELOW = 1 << 53
_MAX_DEPTH = 24  # protobuf parses 100 levels, and each level of JSON needs up to three


class Content(NamedTuple):
    """What a client has sent: plain text, or a JSON value."""

    value: Any
    is_text: bool


def read_parts(parts: Sequence[Part]) -> Content:
    """Return the content of a message. Raises A2AError instead of ignoring any part."""
    kinds = [part.WhichOneof("content") for part in parts]
    if None in kinds:
        raise InvalidParamsError("a part has no content")
    if "raw" in kinds or "url" in kinds:
        raise ContentTypeNotSupportedError("files are not supported: send text or a data part")
    if kinds == ["data"]:
        return Content(_read_data(parts[0]), is_text=False)
    is_json = any(part.media_type.partition(";")[0].strip().lower() == JSON for part in parts)
    if len(parts) > 1 and (is_json or "data" in kinds):
        raise InvalidParamsError("a message with JSON data cannot have other parts")
    text = "\n".join(part.text for part in parts)
    try:
        return Content(parse_json(text) if is_json else text, is_text=not is_json)
    except ValueError as error:
        raise InvalidParamsError(f"the text is not valid JSON: {error}") from None


def parse_json(text: str) -> Any:
    """Raises ValueError."""
    try:
        return msgspec.json.decode(text)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(str(error)) from None


def _read_data(part: Part) -> Any:
    try:
        value = MessageToDict(part)["data"]
    except Exception:  # protobuf raises several types for NaN and infinity
        raise InvalidParamsError("a data part must contain valid JSON") from None
    if not fits_data_part(value):
        raise InvalidParamsError(
            f"this value has a number that a data part may have rounded, or more than {_MAX_DEPTH} levels of nesting:"
            f" send it in a text part with the mediaType {JSON}"
        )
    return _restore_integers(value)


def _restore_integers(value: Any) -> Any:
    """Convert whole floats to integers. Otherwise, an agent would receive the order number 7 as 7.0."""
    if isinstance(value, dict):
        return {key: _restore_integers(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_restore_integers(item) for item in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value


def fits_data_part(value: object, depth: int = 0) -> bool:
    """Return True if protobuf preserves a JSON value."""
    if isinstance(value, dict | list):
        items = value.values() if isinstance(value, dict) else value
        return depth < _MAX_DEPTH and all(fits_data_part(item, depth + 1) for item in items)
    return not isinstance(value, int | float) or abs(value) < _EXACT_BELOW


def make_part(value: object) -> Part:
    if isinstance(value, str):
        return Part(text=value)
    if fits_data_part(value):
        return ParseDict({"data": value}, Part())
    return Part(text=json.dumps(value, ensure_ascii=False), media_type=JSON)


def make_parts(values: Iterable[object]) -> list[Part]:
    """Return the parts for a stream's values, with adjacent strings joined. An artifact needs at least one part."""
    parts: list[Part] = []
    for is_text, group in groupby(values, lambda value: isinstance(value, str)):
        if is_text:
            parts.append(Part(text="".join(map(str, group))))
        else:
            parts += map(make_part, group)
    return parts or [Part(text="")]
