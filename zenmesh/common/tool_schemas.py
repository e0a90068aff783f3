"""Presents an agent as a model's tool. Model APIs restrict a tool's name, and require an object as input."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

JsonSchema = dict[str, Any]

_OF_DOCUMENT = ("$schema", "$id", "$defs")  # these keywords must stay at the root


def tool_name(agent_type: str) -> str:
    """Return the agent type, reduced to what model APIs accept as the name of a tool."""
    return re.sub(r"[^A-Za-z0-9_-]", "_", agent_type)[:64]


def tool_parameters(input_schema: JsonSchema | None) -> JsonSchema:
    """Return the JSON Schema of a tool's arguments. Input that has no fields becomes the argument `input`."""
    if input_schema is not None and _has_fields(input_schema):
        return input_schema
    return wrap_schema(input_schema or {"type": "string"}, "input")


def input_from_arguments(input_schema: JsonSchema | None, arguments: Mapping[str, Any]) -> object:
    """Return the agent's input for the arguments of a tool call. The agent validates it.

    Raises ValueError if there is an argument beside the `input` wrapper, because the agent would never see it.
    """
    if (input_schema and _has_fields(input_schema)) or "input" not in arguments:
        return arguments
    if extra := sorted(arguments.keys() - {"input"}):
        raise ValueError(f"unknown argument {extra[0]!r}: the tool's only argument is 'input'")
    return arguments["input"]


def wrap_schema(schema: JsonSchema, field: str) -> JsonSchema:
    """Return the schema of an object whose only field has the given schema."""
    inner = _move_references(schema, f"#/properties/{field}")
    root = {keyword: inner.pop(keyword) for keyword in _OF_DOCUMENT if keyword in inner}
    return {"type": "object", "properties": {field: inner}, "required": [field], **root}


def _has_fields(schema: JsonSchema) -> bool:
    return schema.get("type") == "object" and "properties" in schema


def _move_references(node: Any, base: str) -> Any:
    """Return a copy in which JSON pointers start at `base`, except for those into `$defs`."""
    if isinstance(node, list):
        return [_move_references(item, base) for item in node]
    if not isinstance(node, dict):
        return node
    moved = {name: _move_references(value, base) for name, value in node.items()}
    if isinstance(target := node.get("$ref"), str) and re.match(r"#($|/(?!\$defs/))", target):
        moved["$ref"] = base + target[1:]
    return moved
