"""JSON schemas for each operation's request and result, generated from their types. The node does not import this."""

from __future__ import annotations

import inspect
import typing
from typing import Any

import msgspec

from mesh.api.routes import OPERATIONS
from zenmesh.results import RESULTS

Schema = dict[str, Any]


def request_schema(operation: str) -> Schema:
    """Return the schema of the fields that `operation` takes."""
    kind = OPERATIONS[operation]
    schema = schema_of(kind)
    for name, hint in typing.get_type_hints(kind, include_extras=True).items():
        if hint is bytes:  # `routes` passes these through as raw JSON text
            schema["properties"][name] = {}
    return schema | {"additionalProperties": False}


def result_schema(operation: str) -> Schema:
    """Return the schema of `operation`'s result."""
    return schema_of(*RESULTS[operation])


def schema_of(*kinds: type) -> Schema:
    """Return one JSON schema that accepts a value of any of `kinds`. All references are inlined."""
    schemas, named = msgspec.json.schema_components(kinds, schema_hook=_any_value, ref_template="{name}")
    for schema in named.values():
        if "description" in schema:
            schema["description"] = inspect.cleandoc(schema["description"])
    inlined: list[Schema] = _inline(list(schemas), named)
    return inlined[0] if len(inlined) == 1 else {"type": "object", "anyOf": inlined}


def _any_value(kind: type) -> Schema:
    if kind is not object:
        raise NotImplementedError
    return {"description": "any JSON value"}


def _inline(part: Any, named: dict[str, Schema]) -> Any:
    if isinstance(part, list):
        return [_inline(item, named) for item in part]
    if not isinstance(part, dict):
        return part
    merged = named.get(part.get("$ref", ""), {}) | part
    if isinstance(pattern := merged.get("pattern"), str):  # JSON Schema spells Python's \Z as $
        merged["pattern"] = pattern.replace(r"\Z", "$")
    return {key: _inline(value, named) for key, value in merged.items() if key != "$ref"}
