"""Fetches and shows the schemas of typed agents, for `zenmesh agents`."""

from __future__ import annotations

import json
import sys
import textwrap
from typing import Any

from frontends.cli.asking import Result
from frontends.cli.console import say
from zenmesh import Client
from zenmesh.errors import Busy, ZenmeshError

_MAX_LINES = 10  # of a description
_MAX_WIDTH = 400  # characters of a line or a type
_MAX_ITEMS = 20  # fields of an object, or members of a union
_MAX_DEPTH = 3


def fetch_schemas(node: Client, agents: Result) -> list[Result]:
    """Return each distinct schema in the result of `agents`. Skip those that cannot be fetched now."""
    schemas: dict[tuple[str, str], dict[str, Any]] = {}
    slow: set[str] = set()  # each request to these lenders would wait for its timeout
    for row in (*agents["agents"], *agents["offers"]):
        if not row.get("schema") or row["swarm"] in slow:
            continue
        if known := schemas.get((row["type"], row["schema"])):
            known["swarms"] = sorted({*known["swarms"], row["swarm"]})
            continue
        try:
            schema = node.call("agents/schema", {"type": row["type"], "swarm": row["swarm"]})
        except ZenmeshError as error:
            if isinstance(error, Busy):
                slow.add(row["swarm"])
        else:
            schemas[row["type"], row["schema"]] = schema
    return list(schemas.values())


def show_schemas(agents: Result) -> None:
    """Print a summary of each schema. Every line of a lender's text is indented."""
    schemas = agents.get("schemas", ())
    for schema in schemas:
        say("")
        say(f"{schema['type']} ({', '.join(schema['swarms'])})")
        lines = schema["description"].splitlines()
        for line in [*lines[:_MAX_LINES], *["..."] * (len(lines) > _MAX_LINES)]:
            say(textwrap.indent(_clip(line), "  "))
        for label, part in (("input: ", schema["input"]), ("result:", schema["output"])):
            if part is not None:
                say(f"  {label} {summarize(part)}")
    shown = {(schema["type"], swarm) for schema in schemas for swarm in schema["swarms"]}
    for offer in agents["offers"]:
        if offer.get("schema") and (offer["type"], offer["swarm"]) not in shown:
            say(f"could not fetch the schema of {offer['type']} from {offer['swarm']}")


def summarize(root: dict[str, Any], *, is_complete: bool = False) -> str:
    """Return a JSON Schema as one line, such as `{id: integer, tags?: [string]}`. The schema may be malformed.

    Long lists of fields or values are truncated, unless `is_complete` is set.
    """
    most, clip = (sys.maxsize, str) if is_complete else (_MAX_ITEMS, _clip)

    def join(separator: str, parts: list[str]) -> str:
        return clip(separator.join([*parts[:most], *["..."] * (len(parts) > most)]))

    def describe(schema: object, depth: int) -> str:
        if not isinstance(schema, dict):
            return "any"
        if isinstance(reference := schema.get("$ref"), str):
            name = reference.rpartition("/")[2]
            definitions = root.get("$defs")
            target = definitions.get(name) if isinstance(definitions, dict) else None
            is_enum = isinstance(target, dict) and "enum" in target
            return describe(target, depth + 1) if target and (not depth or is_enum) and depth <= _MAX_DEPTH else name
        if isinstance(values := [schema["const"]] if "const" in schema else schema.get("enum"), list):
            return join(" | ", [json.dumps(value, ensure_ascii=False) for value in values[: most + 1]])
        if depth > _MAX_DEPTH:
            return "..."
        if isinstance(members := schema.get("anyOf") or schema.get("oneOf"), list):
            return join(" | ", [describe(member, depth + 1) for member in members[: most + 1]])
        if isinstance(fields := schema.get("properties"), dict):
            required = schema["required"] if isinstance(schema.get("required"), list) else []
            named = [
                f"{name}{'' if name in required else '?'}: {describe(field, depth + 1)}"
                for name, field in list(fields.items())[: most + 1]
            ]
            return f"{{{join(', ', named)}}}"
        if is_complete and isinstance(items := schema.get("prefixItems"), list):
            return f"({', '.join(describe(item, depth + 1) for item in items)})"
        if schema.get("type") == "array":
            return f"[{describe(schema.get('items'), depth + 1)}]"
        if is_complete and isinstance(entries := schema.get("additionalProperties"), dict):
            return f"{{string: {describe(entries, depth + 1)}}}"
        return str(schema.get("format") or schema.get("type") or "any")

    return clip(" ".join(describe(root, 0).split()))


def _clip(text: str) -> str:
    return text if len(text) <= _MAX_WIDTH else f"{text[:_MAX_WIDTH]}..."
