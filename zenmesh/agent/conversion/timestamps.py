"""Finds numbers in an answer that pydantic reads as seconds, for example since 1970.

A person who types 20270103 does not mean a day in August 1970. A borrower that runs zenmesh 0.9 accepts such an
answer, so the worker checks it too. pydantic has no setting for this: even its strict mode accepts these strings.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Any

_DIGITS = re.compile(r"[+-]?[\d.]+(e[+-]?\d+)?", re.IGNORECASE)
_DATES = ("date", "date-time")

Schema = dict[str, Any]


def has_digit_string(data: object) -> bool:
    """Return True if JSON data contains a number in the form of a string."""
    return _contains(data, _is_digit_string)


def needs_strict_mode(data: object, schema: Schema) -> bool:
    """Return True if `data` selects a member of a numeric enum in a union such as `datetime | Priority`.

    Unless it is in strict mode, pydantic reads that number as seconds.
    """
    return any(
        any(one.get("format") in (*_DATES, "time", "duration") for one in members)
        and any("x-enum-varnames" in one and number in one["enum"] for one in members)
        for _, number, members in _find(data, lambda one: type(one) in (int, float), [schema], schema, "")
    )


def find_timestamp(data: object, schema: Schema, value: object) -> str | None:
    """Return the path of a string in `data` that became a date when `data` was converted to `value`, or None."""
    from pydantic import TypeAdapter, ValidationError
    from pydantic_core import to_json

    texts: tuple[str, str] | None = None
    for path, text, members in _find(data, _is_digit_string, [schema], schema, ""):
        is_date = [one.get("format") in _DATES for one in members if one.get("type") != "null"]
        if not any(is_date):
            continue
        if all(is_date):
            return path
        try:  # in a union, only the result shows which member pydantic has chosen
            day = TypeAdapter(datetime).validate_python(text).date().isoformat()
        except ValidationError:
            continue
        texts = texts or (json.dumps(data), to_json(value, serialize_unknown=True).decode())
        if texts[1].count(day) > texts[0].count(day):
            return path
    return None


def _is_digit_string(data: object) -> bool:
    return isinstance(data, str) and _DIGITS.fullmatch(data) is not None


def _contains(data: object, is_wanted: Callable[[object], bool]) -> bool:
    if isinstance(data, dict):
        data = [*data, *data.values()]
    return any(_contains(one, is_wanted) for one in data) if isinstance(data, list) else is_wanted(data)


def _find(
    data: object, is_wanted: Callable[[object], bool], parts: list[Any], root: Schema, path: str
) -> Iterator[tuple[str, Any, list[Schema]]]:
    """Yield the path of each wanted scalar, the scalar, and the subschemas that may apply to it."""
    if not _contains(data, is_wanted):
        return
    unique = {id(one): one for part in parts for one in _members(part, root, ())}  # recursive unions repeat them
    members = list(unique.values())
    prefix = f"{path}." if path else ""
    if not isinstance(data, (list, dict)):
        yield path, data, members
    elif isinstance(data, list):
        for index, item in enumerate(data):
            inner = [(one.get("prefixItems", [])[index:] or [one.get("items")])[0] for one in members]
            yield from _find(item, is_wanted, inner, root, f"{prefix}{index}")
    else:
        for name, item in data.items():
            inner = [one.get("properties", {}).get(name, one.get("additionalProperties")) for one in members]
            inner += [part for one in members for part in one.get("patternProperties", {}).values()]
            yield from _find(name, is_wanted, [one.get("propertyNames") for one in members], root, prefix + name)
            yield from _find(item, is_wanted, inner, root, prefix + name)


def _members(part: object, root: Schema, seen: tuple[str, ...]) -> Iterator[Schema]:
    """Yield the members of a union, or just `part`, with their references resolved."""
    if not isinstance(part, dict):
        return
    if name := part.get("$ref", "").rpartition("/")[2]:
        if name not in seen:
            yield from _members(root.get("$defs", {}).get(name), root, (*seen, name))
    elif inner := part.get("anyOf") or part.get("oneOf") or part.get("allOf"):
        for one in inner:
            yield from _members(one, root, seen)
    else:
        yield part
