"""Validates an answer against the JSON Schema that came with its question.

The schema comes from a lender, and the check runs in the node's event loop. A general JSON Schema library would let
a lender stall the node with a backtracking pattern or exponentially nested references. This module therefore limits
its work, and matches patterns with pydantic's linear-time engine. It accepts whatever it cannot check, because the
agent validates the answer again.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from fractions import Fraction
from typing import Any

import msgspec

MAX_WORK = 50_000  # for one answer, in visited subschemas
MAX_DEPTH = 100
FORMAT_WORK = 1000  # the cost of checking a pattern or a format

Schema = Mapping[str, Any]

_TYPES: Mapping[str, tuple[str, Callable[[Any], bool]]] = {
    "null": ("null", lambda value: value is None),
    "boolean": ("yes or no", lambda value: type(value) is bool),
    "integer": ("an integer", lambda value: type(value) is int or (type(value) is float and value.is_integer())),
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
_FORMATS = {"date": "date", "date-time": "datetime", "time": "time", "duration": "timedelta", "uuid": "uuid"}


class _TooComplex(Exception):
    """The schema needs more than `MAX_WORK`."""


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


class Validator:
    """Checks values against one schema. All calls share one limit on their work."""

    def __init__(self, root: Schema) -> None:
        self.root = root
        self._work = 0

    def problem(self, value: object, schema: object) -> str:
        """Return why `value` does not match `schema`, which is the root or a part of it, or "" if it matches."""
        with suppress(_TooComplex):
            return self._first(value, schema, "", 0)
        return ""

    def _spend(self, work: int) -> None:
        self._work += work
        if self._work > MAX_WORK:
            raise _TooComplex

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
            return problems[0]
        for inner, inner_schema, name in _parts(value, schema):
            if problem := self._first(inner, inner_schema, ".".join(filter(None, (path, name))), depth + 1):
                return problem
        return ""

    def _own_problems(self, value: Any, schema: Schema) -> Iterator[str]:
        names = member(schema, "type", list) or [schema.get("type")]
        allowed = [schema["const"]] if "const" in schema else member(schema, "enum", list)
        required = member(schema, "required", list)
        self._spend((len(names) + len(allowed) + len(required)) // 8)
        if allowed and not any(one == value and (type(one) is bool) == (type(value) is bool) for one in allowed):
            yield f"expected one of {', '.join(msgspec.json.encode(one).decode() for one in allowed[:20])}"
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
        pattern, format_ = member(schema, "pattern", str), member(schema, "format", str)
        if format_ in _FORMATS and not self._accepts({"type": _FORMATS[format_]}, value):
            yield f"expected a value in the {format_} format"
        if pattern and not self._accepts({"type": "str", "pattern": pattern}, value):
            yield f"expected text that matches {pattern}"
        if format_ == "decimal":
            if not self._accepts({"type": "decimal"}, value):
                yield "expected a number"
            with suppress(ValueError):  # its bounds are in the first alternative, which is a number
                yield from _number_problems(float(value), resolved(next(iter(alternatives(schema)), {}), self.root))

    def _accepts(self, core_schema: Any, value: str) -> bool:
        import pydantic_core  # most nodes never need it

        self._spend(FORMAT_WORK)
        with suppress(pydantic_core.SchemaError):  # for example, a pattern with lookahead
            return pydantic_core.SchemaValidator(core_schema).isinstance_python(value)
        return True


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
            yield item, member(schema, "properties", dict).get(name, others), name
