"""Validates an answer or an input against an agent's JSON Schema.

The schema comes from a lender, and the check runs in the node's event loop. A general JSON Schema library would let
a lender stall the node with a backtracking pattern or exponentially nested references. This module therefore limits
its work, and matches patterns with pydantic's linear-time engine. It accepts whatever it cannot check, because the
agent validates the value again.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from fractions import Fraction
from functools import cache
from typing import Any

import msgspec

MAX_WORK = 50_000  # for one answer, in visited subschemas
MAX_DEPTH = 100
PATTERN_WORK = 1000  # the cost of compiling and matching a pattern
FORMAT_WORK = 5
MAX_MEMBERS = 64  # of a union, including nested unions
TIMESTAMP = re.compile(r"[+-]?[\d.]+(e[+-]?\d+)?", re.IGNORECASE)  # pydantic reads such text as seconds since 1970

Schema = Mapping[str, Any]

_TYPES: Mapping[str, tuple[str, Callable[[Any], bool]]] = {
    "null": ("null", lambda value: value is None),
    "boolean": ("yes or no", lambda value: type(value) is bool),
    "integer": (
        "an integer",
        lambda value: type(value) is int or (type(value) is float and _is_exact_integer(value)),
    ),
    "number": ("a number", lambda value: type(value) in (int, float)),
    "string": ("text", lambda value: type(value) is str),
    "array": ("a list", lambda value: type(value) is list),
    "object": ("an object", lambda value: type(value) is dict),
}
_BOUNDS: Mapping[str, tuple[Callable[[Any, Any], bool], str]] = {
    "minimum": (operator.ge, "at least"),
    "maximum": (operator.le, "at most"),
    "exclusiveMinimum": (operator.gt, "more than"),
    "exclusiveMaximum": (operator.lt, "less than"),
}
_SIZES: Mapping[type, tuple[str, str]] = {
    str: ("Length", "character(s)"),
    list: ("Items", "item(s)"),
    dict: ("Properties", "field(s)"),
}
_FORMATS = {  # the type in pydantic's core schema, and its description
    "date": ("date", "a date, such as 2027-01-31"),
    "date-time": ("datetime", "a date and time, such as 2027-01-31 15:30"),
    "time": ("time", "a time, such as 15:30"),
    "duration": ("timedelta", "a duration, such as PT1H30M or, as text, 1h 30m"),
    "decimal": ("decimal", "a number"),
    **{f"uuid{version}": ("uuid", "a UUID") for version in ("", *"12345678")},
}
_NO_VALUE = object()
_ZONES = {"aware": "a time zone, such as UTC or +02:00", "naive": "no time zone"}  # by `x-timezone`


class TooComplex(Exception):
    """The schema needs more than `MAX_WORK`."""


def _is_exact_integer(value: float) -> bool:
    return value.is_integer() and abs(value) <= 2**53  # a larger one may have been rounded


def member(schema: Schema, keyword: str, kind: type[Any]) -> Any:
    """Return a keyword's value, or an empty value of the type `kind` if it is missing or has another type."""
    return value if isinstance(value := schema.get(keyword), kind) else kind()


def resolved(schema: object, root: Schema) -> Schema:
    """Return a subschema with its local `$ref` replaced by the definition."""
    if not isinstance(schema, dict):
        return {}
    name = member(schema, "$ref", str).removeprefix("#/$defs/")
    own = {keyword: value for keyword, value in schema.items() if keyword != "$ref"} if name else schema
    return {**member(member(root, "$defs", dict), name, dict), **own} if name else schema


def alternatives(schema: Schema) -> list[Any]:
    return list(member(schema, "anyOf", list) or member(schema, "oneOf", list))


def union_members(schema: Schema, root: Schema) -> list[Schema]:
    """Return the members of a union and of the unions in it, or just `schema` if it is not a union."""
    members: list[Schema] = []
    pending = [schema]
    for _ in range(MAX_MEMBERS):
        one = pending.pop()
        if (inner := alternatives(one)) and one.get("format") != "decimal":
            pending += [resolved(part, root) for part in reversed(inner[:MAX_MEMBERS])]
        elif types := member(one, "type", list):
            members += [{**one, "type": name} for name in _TYPES if name in types] or [one]
        else:
            members.append(one)
        if not pending:
            return members
    return [{}]


def listed_values(schema: Schema) -> list[Any]:
    """Return the values of a `const` or an `enum`."""
    return [schema["const"]] if "const" in schema else list(member(schema, "enum", list))


def join_problems(problems: list[str]) -> str:
    """Combine the problems that a value has with each member of a union."""
    shown = [one for one in dict.fromkeys(problems) if not one.endswith("expected null")][:3] or problems[:1]
    return ", or ".join(shown).replace(", or expected ", ", or ")


class Validator:
    """Checks values against one schema. All calls share one limit on their work."""

    def __init__(self, root: Schema) -> None:
        self.root = root
        self._work = 0

    def problem(self, value: object, schema: object) -> str:
        """Return why `value` does not match `schema`, which is the root or a part of it, or "" if it matches.

        Raises TooComplex.
        """
        return self._first(value, schema, "", 0)

    def expectation(self, schema: Schema) -> str:
        """Return the message for a value that has a different type from `schema`, which is not a union."""
        return next(self._own_problems(_NO_VALUE, schema), "") or "expected a different value"

    def _spend(self, work: int) -> None:
        self._work += work
        if self._work > MAX_WORK:
            raise TooComplex

    def _first(self, value: object, part: object, path: str, depth: int) -> str:
        schema = resolved(part, self.root)
        self._spend(1 + len(schema) if depth < MAX_DEPTH else MAX_WORK)
        if own := "not allowed" if part is False else next(self._own_problems(value, schema), ""):
            return f"{path}: {own}" if path else own
        problems = []
        for alternative in alternatives(schema):
            problems.append(self._first(value, alternative, path, depth + 1))
            if not problems[-1]:
                break
        if problems and problems[-1]:
            return join_problems(problems)
        for inner, inner_schema, name in _parts(value, schema):
            if problem := self._first(inner, inner_schema, ".".join(filter(None, (path, name))), depth + 1):
                return problem
        return ""

    def _own_problems(self, value: Any, schema: Schema) -> Iterator[str]:
        names = member(schema, "type", list) or [schema.get("type")]
        allowed, format_ = listed_values(schema), member(schema, "format", str)
        required = member(schema, "required", list)
        self._spend((len(names) + len(allowed) + len(required)) // 8)
        if allowed and not any(one == value and (type(one) is bool) == (type(value) is bool) for one in allowed):
            rest = f", or {len(allowed) - 20} more" if len(allowed) > 20 else ""
            yield f"expected one of {', '.join(msgspec.json.encode(one).decode() for one in allowed[:20])}{rest}"
        if format_ in _FORMATS and not self._has_format(value, format_, may_be_other=names != ["string"]):
            yield f"expected {_FORMATS[format_][1]}"
        types = [_TYPES[name] for name in names if isinstance(name, str) and name in _TYPES]
        if types and not any(matches(value) for _, matches in types):
            yield f"expected {' or '.join(text for text, _ in types)}"
        if type(value) in _SIZES:
            keyword, unit = _SIZES[type(value)]
            for prefix, bound in (("min", "minimum"), ("max", "maximum")):
                holds, text = _BOUNDS[bound]
                if type(limit := schema.get(prefix + keyword)) is int and not holds(len(value), limit):
                    yield f"expected {text} {limit} {unit}"
        if type(value) in (int, float):
            yield from _number_problems(value, schema)
        elif type(value) is str:
            yield from self._text_problems(value, schema)
        elif type(value) is dict:
            yield from (f"{name} is required" for name in required if isinstance(name, str) and name not in value)

    def _text_problems(self, value: str, schema: Schema) -> Iterator[str]:
        pattern, zone = member(schema, "pattern", str), member(schema, "x-timezone", str)
        if zone in _ZONES and not _validator_of("datetime", zone).isinstance_python(value):
            yield f"expected {_ZONES[zone]}"
        if pattern and not self._matches(pattern, value):
            yield f"expected text that matches {pattern}"
        if schema.get("format") == "decimal":
            with suppress(ValueError):  # its bounds are in the first alternative, which is a number
                yield from _number_problems(float(value), resolved(next(iter(alternatives(schema)), {}), self.root))

    def _has_format(self, value: object, format_: str, *, may_be_other: bool) -> bool:
        if type(value) is not str:  # a format applies only to strings, but its description beats "expected text"
            return may_be_other and value is not _NO_VALUE
        self._spend(FORMAT_WORK + len(value) // 100)
        is_timestamp = format_ != "decimal" and not format_.startswith("uuid") and TIMESTAMP.fullmatch(value)
        return not is_timestamp and bool(_validator_of(_FORMATS[format_][0]).isinstance_python(value))

    def _matches(self, pattern: str, value: str) -> bool:
        import pydantic_core

        self._spend(PATTERN_WORK)
        with suppress(pydantic_core.SchemaError):  # for example, a pattern with lookahead
            return pydantic_core.SchemaValidator({"type": "str", "pattern": pattern}).isinstance_python(value)
        return True


@cache
def _validator_of(type_: str, zone: str = "") -> Any:
    import pydantic_core  # most nodes never need it

    core_schema: Any = {"type": type_, "tz_constraint": zone} if zone else {"type": type_}
    return pydantic_core.SchemaValidator(core_schema)


def _number_problems(value: float, schema: Schema) -> Iterator[str]:
    for keyword, (holds, text) in _BOUNDS.items():
        if type(limit := schema.get(keyword)) in (int, float) and not holds(value, limit):
            yield f"expected {text} {limit}"
    step = schema.get("multipleOf")
    if type(step) in (int, float) and step and Fraction(str(value)) % Fraction(str(step)):
        yield f"expected a multiple of {step}"


def _parts(value: object, schema: Schema) -> Iterator[tuple[object, object, str]]:
    """Yield the further (value, subschema, name) triples that must match."""
    yield from ((value, part, "") for part in member(schema, "allOf", list))
    if isinstance(value, list):
        first = member(schema, "prefixItems", list)
        for index, item in enumerate(value):
            yield item, first[index] if index < len(first) else schema.get("items"), str(index)
    elif isinstance(value, dict):
        others = None if "patternProperties" in schema else schema.get("additionalProperties")
        for name, item in value.items():
            if "propertyNames" in schema:
                yield name, schema["propertyNames"], name
            yield item, member(schema, "properties", dict).get(name, others), name
