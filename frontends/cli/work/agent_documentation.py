"""Prints the full documentation of one agent type, for `zenmesh agents TYPE`.

A lender wrote all of it. Its text is therefore always indented, so that it cannot pass for a heading.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from frontends.cli.asking import Result
from frontends.cli.console import say, show_text
from frontends.cli.work.agent_schemas import fetch_schemas, summarize
from zenmesh import Client

_CONSTRAINTS = (
    *("minimum", "exclusiveMinimum", "maximum", "exclusiveMaximum", "multipleOf"),
    *("minLength", "maxLength", "pattern", "minItems", "maxItems", "default"),
)


def fetch_documentation(node: Client, type_: str) -> Result:
    """Return the result of `agents` for one type, with its schemas. Raises UsageError if nobody lends it."""
    result = node.call("agents")
    for part in ("agents", "offers", "pools", "projects", "without_access"):
        if part in result:
            result[part] = [row for row in result[part] if row["type"] == type_]
    if not (result["agents"] or result["offers"]):
        node.call("agents/schema", {"type": type_})  # its error says whether the lender is only offline
    if schemas := fetch_schemas(node, result):
        result["schemas"] = schemas
    return result


def show_documentation(result: Result) -> None:
    """Print one section for each distinct schema, and one for each lender that has none."""
    schemas = result.get("schemas", ())
    shown = {swarm for schema in schemas for swarm in schema["swarms"]}
    others = {row["swarm"]: row for row in (*result["agents"], *result["offers"]) if row["swarm"] not in shown}
    hosts = {row["swarm"] for row in (*result["agents"], *result["offers"]) if row.get("hosted")}
    sections = [(one["type"], one["swarms"], _document(one)) for one in schemas]
    sections += [(row["type"], [swarm], _without_schema(row)) for swarm, row in others.items()]
    for number, (type_, swarms, lines) in enumerate(sections):
        if number:
            say("")
        offered = {
            "lent": [one for one in swarms if one not in hosts],
            "hosted": [one for one in swarms if one in hosts],
        }
        say(f"{type_}, " + "; ".join(f"{how} by {', '.join(names)}" for how, names in offered.items() if names))
        for line in lines:
            show_text(f"{line}\n")


def _document(schema: Result) -> Iterator[str]:
    yield f"schema: {schema['hash']}"
    if schema["description"]:
        yield from ("", *_indented(schema["description"], 2))
    for label, root in (("input", schema["input"]), ("result", schema["output"])):
        if root is not None:
            yield from ("", f"{label}:", *_describe_type(root, 2))
            definitions = root.get("$defs")
            for name, definition in definitions.items() if isinstance(definitions, dict) else ():
                yield from ("", f"  {_one_line(name)}:", *_describe_type(definition, 4))


def _without_schema(row: Result) -> Iterator[str]:
    yield "schema: could not be fetched" if row.get("schema") else "schema: none (it is untyped, or has not started)"
    if row.get("about"):
        yield from ("", *_indented(row["about"], 2))


def _describe_type(schema: object, indent: int) -> Iterator[str]:
    """Yield a model's docstring and fields, or the summary of another type. The schema may be malformed."""
    schema = schema if isinstance(schema, dict) else {}
    yield from _indented(schema.get("description"), indent)
    if not (isinstance(fields := schema.get("properties"), dict) and fields):
        yield " " * indent + _signature(schema, [])
        return
    required = schema["required"] if isinstance(schema.get("required"), list) else []
    for name, field in fields.items():
        field = field if isinstance(field, dict) else {}
        yield f"{' ' * indent}{_one_line(name)}: {_signature(field, [] if name in required else ['optional'])}"
        yield from _indented(field.get("description"), indent + 4)


def _signature(schema: dict[str, Any], notes: list[str]) -> str:
    """Return a type and its constraints, such as `integer (optional, minimum: 1)`. Definitions appear by name."""
    members = schema["anyOf"] if isinstance(schema.get("anyOf"), list) else []
    for part in (*members, schema):
        if isinstance(part, dict):
            notes += (
                f"{name}: {json.dumps(part[name], ensure_ascii=False)}" for name in _CONSTRAINTS if name in part
            )
    summary = summarize({**schema, "$defs": None}, is_complete=True)
    return _one_line(f"{summary} ({', '.join(notes)})" if notes else summary)


def _one_line(text: str) -> str:
    return " ".join(text.splitlines())


def _indented(text: object, indent: int) -> list[str]:
    return [line and " " * indent + line for line in text.splitlines()] if isinstance(text, str) else []
