"""Converts a question from `task.ask` to an MCP elicitation form, and the filled-in form to an answer.

Elicitation allows only flat forms of primitive values. The node already splits each question into such fields, and
converts their text to the answer's type, so a field of any other type is entered as text.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from mcp.types import ElicitRequestFormParams

from frontends.mcp.requesting import fit_message
from zenmesh.common.quoting import visible
from zenmesh.results import OpenQuestion, QuestionField

_NATIVE = {"boolean": (bool,), "integer": (int,), "number": (int, float)}


def build_form(question: OpenQuestion, client: str, problem: str = "") -> ElicitRequestFormParams:
    """Return the form for a question. `client` names the MCP client, and `problem` explains a rejected answer."""
    heading = f"The agent {question['type']} at {question['swarm']} asks, in task {question['task'][:8]}:"
    lines = [*question["text"].splitlines(), *problem.splitlines()]
    message, overflow = fit_message("\n> ".join(map(visible, [heading, *lines])), client)
    fields = {field["name"]: _field_schema(question, field) for field in question["fields"]}
    required = [name for name, is_required in list_fields(question).items() if is_required]
    shown = {f"part {number}": part for number, part in enumerate(overflow, 1)}  # no field's name has a space
    schema = {"type": "object", "properties": shown | fields, "required": required}
    return ElicitRequestFormParams(message=message, requested_schema=schema)


def list_fields(question: OpenQuestion) -> dict[str, bool]:
    """Return the names of a question's fields, and whether each is required."""
    return {field["name"]: field["name"] not in question["optional"] for field in question["fields"]}


def read_form(fields: Mapping[str, bool], content: Mapping[str, object]) -> dict[str, list[str]]:
    """Return the `answers` for `Task.answer`. Raises ValueError if a required field is missing."""
    answers = {}
    for name, is_required in fields.items():
        if (value := content.get(name)) is None and is_required:
            raise ValueError(f"invalid answer: the field {name} is required")
        answers[name] = [_as_text(item) for item in (value if isinstance(value, list) else [value])] or [""]
    return answers


def _field_schema(question: OpenQuestion, field: QuestionField) -> dict[str, Any]:
    properties = question["schema"].get("properties")
    declared = properties.get(field["name"]) if isinstance(properties, dict) else question["schema"]
    declared = declared if isinstance(declared, dict) else {}
    kind, labels = str(declared.get("type")), [option["label"] for option in field["options"]]
    schema: dict[str, Any] = {"type": "string", "title": visible(field["text"]) or "Answer"}
    if kind in _NATIVE and not declared.keys() & {"enum", "const"}:
        schema["type"] = kind
        if type(declared.get("default")) in _NATIVE[kind]:  # or an untouched checkbox would misstate the answer
            schema["default"] = declared["default"]
    elif field["multiple"]:
        schema |= {"type": "array", "items": {"type": "string", "enum": labels}}
    elif labels:
        schema["enum"] = labels
    return schema


def _as_text(value: object) -> str:
    if isinstance(value, bool):
        return "Yes" if value else "No"
    return "" if value is None else value if isinstance(value, str) else json.dumps(value)
