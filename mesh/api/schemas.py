"""JSON schemas for each operation's request and result, generated from their types. The node does not import this.

A field's description is the docstring below the field. Python discards such docstrings at compile time, so they cost
a node no memory, and this module has to read them from the source code.
"""

from __future__ import annotations

import ast
import functools
import inspect
import itertools
import operator
import sys
import typing
from collections.abc import Iterable
from types import ModuleType
from typing import Any

import msgspec

from mesh.api.routes import OPERATIONS
from zenmesh.common.shared_tasks import is_shareable
from zenmesh.results import RESULTS

Schema = dict[str, Any]

_SHARED = (
    "Use the fleet's shared tasks instead of this node's own. In a fleet, a submission with a key or a session must"
    " specify this, unless the node's config.toml does."
)


def request_schema(operation: str) -> Schema:
    """Return the schema of the fields that `operation` accepts."""
    kind = OPERATIONS[operation]
    schema = schema_of(kind)
    for name, hint in typing.get_type_hints(kind, include_extras=True).items():
        if hint is bytes:  # `parse` passes these through as raw JSON text
            schema["properties"][name] = {"description": schema["properties"][name].get("description", "")}
    if is_shareable(operation):
        schema["properties"]["shared"] = {"type": "boolean", "default": False, "description": _SHARED}
    return schema | {"additionalProperties": False}


def result_schema(operation: str) -> Schema:
    """Return the schema of `operation`'s result."""
    return schema_of(*RESULTS[operation])


def schema_of(*kinds: type) -> Schema:
    """Return one JSON schema that accepts a value of any of `kinds`. All references are inlined."""
    schemas, named = components(*kinds)
    inlined: list[Schema] = _inline(list(schemas), named)
    return inlined[0] if len(inlined) == 1 else {"type": "object", "anyOf": inlined}


def components(*kinds: type) -> tuple[tuple[Schema, ...], dict[str, Schema]]:
    """Return a schema for each of `kinds`, and a mapping from name to schema for the objects that they reference."""
    schemas, named = msgspec.json.schema_components(kinds, schema_hook=_any_value, ref_template="{name}")
    classes = {(kind.__name__, *sorted(fields)): kind for kind, fields in _classes_in(kinds).items()}
    for schema in named.values():
        if "description" in schema:
            schema["description"] = inspect.cleandoc(schema["description"])
        if "properties" in schema:
            kind = classes[schema["title"], *sorted(schema["properties"])]  # names alone are not unique
            for field, text in _field_docstrings(kind).items():
                schema["properties"][field] = schema["properties"][field] | {"description": text}
    return schemas, named


def _classes_in(hints: Iterable[object]) -> dict[type, dict[str, object]]:
    """Map each class in these type hints, including nested field types, to the types of its fields."""
    found: dict[type, dict[str, object]] = {}
    pending = list(hints)
    while pending:
        hint = pending.pop()
        pending += typing.get_args(hint)
        if isinstance(hint, type) and hint not in found:
            found[hint] = typing.get_type_hints(hint)
            pending += found[hint].values()
    return found


def _field_docstrings(kind: type) -> dict[str, str]:
    """Return the docstring of each field of a class, including inherited fields."""
    module = sys.modules.get(kind.__module__)
    if module is None or kind.__name__ not in _parse_classes(module):
        return {}
    bases, own = _parse_classes(module)[kind.__name__]
    inherited: dict[str, str] = {}
    for name in bases:  # taken from the source, because a TypedDict does not record its bases in Python 3.11
        if isinstance(base := operator.attrgetter(name)(module), type) and getattr(base, "__annotations__", None):
            inherited |= _field_docstrings(base)
    return inherited | own


@functools.cache
def _parse_classes(module: ModuleType) -> dict[str, tuple[list[str], dict[str, str]]]:
    """Return the base names and field docstrings of each class in a module."""
    classes = {}
    for node in ast.parse(inspect.getsource(module)).body:
        if isinstance(node, ast.ClassDef):
            docstrings = {}
            for pair in itertools.pairwise(node.body):
                match pair:
                    case ast.AnnAssign(target=ast.Name(id=field)), ast.Expr(value=ast.Constant(value=str(text))):
                        docstrings[field] = " ".join(text.split())
            classes[node.name] = [ast.unparse(base) for base in node.bases], docstrings
    return classes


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
