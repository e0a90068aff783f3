"""Predicts from a schema whether an agent would reject a task's input, or silently ignore a part of it.

The agent's own validation has the last word. A schema does not show custom validators or alternative aliases.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any

import msgspec

from lending.protocol.common.task_events import escaped
from lending.protocol.schemas import parse_schema
from lending.protocol.schemas.validation import (
    TIMESTAMP,
    Schema,
    TooComplex,
    Validator,
    member,
    resolved,
    union_members,
)

MAX_PROBLEM = 200  # characters
MAX_PROBLEMS = 100
UNCHECKED = "the input is too large or complex to check"

_BOOLEANS = frozenset({"0", "1", "0.0", "1.0", "f", "t", "n", "y", "no", "yes", "off", "on", "false", "true"})
_TIMES = ("date", "date-time", "time", "duration")


def input_problems(schema: bytes, data: bytes | None, *, raw: bool) -> list[str]:
    """Return why an agent with this schema may not handle an input. `data` is None if the input is in a file."""
    if not (root := _input_schema(schema)):
        return []
    if data is None:
        return [UNCHECKED]
    try:
        value = data.decode(errors="replace") if raw else msgspec.json.decode(data)
        validator = _LaxValidator(root)
        problems = [validator.problem(value, root)]
        problems += (f"{path} would be ignored" for path in validator.undeclared(value, root, "")[:MAX_PROBLEMS])
    except (TooComplex, RecursionError, ValueError, msgspec.MsgspecError):
        return [UNCHECKED]
    return [" ".join(escaped(problem[:MAX_PROBLEM]).split()) for problem in problems if problem]


@lru_cache(maxsize=8)
def _input_schema(schema: bytes) -> Schema:
    return (schema and parse_schema(schema).input) or {}


class _LaxValidator(Validator):
    """Validates as a typed agent does, in pydantic's lax mode. For example, `"7"` is a valid integer."""

    def _own_problems(self, value: Any, schema: Schema) -> Iterator[str]:
        kind, is_scalar = schema.get("type"), type(value) in (bool, int, float, str)
        if is_scalar and schema.get("format") in _TIMES and TIMESTAMP.fullmatch(str(value)):
            return iter(())
        if is_scalar and kind == "boolean" and str(value).lower() in _BOOLEANS:
            value = str(value).lower() in ("1", "1.0", "t", "y", "yes", "on", "true")
        if type(value) in (bool, str) and kind in ("integer", "number"):
            with suppress(msgspec.MsgspecError):
                value = msgspec.json.decode(value, type=int | float) if type(value) is str else int(value)
        return super()._own_problems(value, schema)

    def undeclared(self, value: object, part: object, prefix: str) -> list[str]:
        """Return the paths of the fields that the best matching model does not have. Raises TooComplex."""
        if not (value and isinstance(value, dict | list) and isinstance(part, dict)):
            return []
        members = union_members(resolved(part, self.root), self.root)
        self._spend(len(members))
        matching = [one for one in members if not self.problem(value, one)] if len(members) > 1 else members
        return min((list(self._undeclared_in(value, one, prefix)) for one in matching), key=len, default=[])

    def _undeclared_in(self, value: dict[str, Any] | list[Any], schema: Schema, prefix: str) -> Iterator[str]:
        if isinstance(value, list):
            first = member(schema, "prefixItems", list)
            for index, item in enumerate(value):
                part = first[index] if index < len(first) else schema.get("items")
                yield from self.undeclared(item, part, f"{prefix}{index}.")
            return
        fields = member(schema, "properties", dict)
        for name, item in value.items():
            if "properties" in schema and name not in fields:
                yield f"{prefix}{name}"
            else:
                yield from self.undeclared(
                    item, fields.get(name, schema.get("additionalProperties")), f"{prefix}{name}."
                )
