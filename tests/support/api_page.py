"""Formats the operations and objects of the API reference, describing each field once.

A table that repeats most of another one refers to it, a field that several tables share is listed under "Common
fields", and a result that only one operation uses is described under that operation.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator

from mesh.api.routes import OPERATIONS
from mesh.api.schemas import Schema, request_schema, result_schema
from zenmesh.results import RESULTS

Rows = dict[str, str]  # the rest of each field's table row, by the field's name

_REQUEST_HEAD = "\n| field | type | default | description |\n|---|---|---|---|"
_OBJECT_HEAD = "\n| field | type | description |\n|---|---|---|"
_COMMON_USES = 3  # a field is common if this many tables describe it identically
_INHERITED_ROWS = 3  # a reference to another table must replace this many rows
_LARGEST_INTEGER = 2**53
_USUAL_NULL = re.compile(
    r"; (otherwise null|null if (there (is|are|was|were)|it has) none)\.$"
)  # explained on the page


def reference(descriptions: dict[str, str]) -> Iterator[str]:
    """Yield the page's lines. `descriptions` has each object's own description, by name."""
    schemas: dict[str, Schema] = {}
    operations = [name for name in RESULTS if name in OPERATIONS]
    returns = {name: _type(result_schema(name), schemas) for name in operations}
    objects = _linked_objects(schemas, _object_rows)
    in_results = set(schemas)
    requests = {_operation_link(name): _request_rows(request_schema(name), schemas) for name in operations}
    arguments = {
        name: rows for name, rows in _linked_objects(schemas, _request_rows).items() if name not in in_results
    }

    request_fields = inherit(requests | {_object_link(name): rows for name, rows in arguments.items()})
    smallest_first = sorted(objects, key=lambda name: len(objects[name]))
    object_fields = inherit({_object_link(name): objects[name] for name in smallest_first})
    common_in_requests = _common_rows(rows for _, rows in request_fields.values())
    common_in_objects = _common_rows(rows for _, rows in object_fields.values())
    tables = [*request_fields.values(), *object_fields.values()]
    mentions = "".join([*returns.values(), *(base + "".join(rows.values()) for base, rows in tables)])
    inlined = {link for link in returns.values() if link in object_fields and mentions.count(link) == 1}

    yield "\n## Common fields\n\nIn requests:"
    yield from _fields(_REQUEST_HEAD, "", common_in_requests, {})
    yield "\nIn results:"
    yield from _fields(_OBJECT_HEAD, "", common_in_objects, {})
    yield "\n## Operations"
    for name in operations:
        yield f"\n### `{name}`\n\n{request_schema(name)['description']}"
        yield from _fields(_REQUEST_HEAD, *request_fields[_operation_link(name)], common_in_requests)
        if returns[name] in inlined:
            title = result_schema(name)["title"]
            yield f"\nReturns `{title}`. {_details(descriptions[title])}".rstrip()
            yield from _fields(_OBJECT_HEAD, *object_fields[returns[name]], common_in_objects)
        else:
            yield f"\nReturns {returns[name]}."
    yield "\n## Objects"
    for name in arguments:
        yield f"\n### {name} object\n\n{descriptions[name]}"
        yield from _fields(_REQUEST_HEAD, *request_fields[_object_link(name)], common_in_requests)
    for name in objects:
        if _object_link(name) not in inlined:
            is_shared = mentions.count(_object_link(name)) > 1
            description = descriptions[name] if is_shared else _details(descriptions[name])
            yield f"\n### {name} object\n\n{description}".rstrip()
            yield from _fields(_OBJECT_HEAD, *object_fields[_object_link(name)], common_in_objects)


def _linked_objects(schemas: dict[str, Schema], rows: Callable[[Schema, dict[str, Schema]], Rows]) -> dict[str, Rows]:
    """Return the rows of the objects in `schemas`, and of all objects that they link to."""
    objects: dict[str, Rows] = {}
    while left := [name for name in schemas if name not in objects]:
        objects[left[0]] = rows(schemas[left[0]], schemas)
    return objects


def inherit(tables: dict[str, Rows]) -> dict[str, tuple[str, Rows]]:
    """Return, for each table, a phrase that refers to the earlier table that it extends, and its remaining rows."""
    result: dict[str, tuple[str, Rows]] = {}
    for name, rows in tables.items():
        same = {base: [field for field, row in tables[base].items() if rows.get(field) == row] for base in result}
        bases = [base for base in same if len(same[base]) >= max(_INHERITED_ROWS, len(tables[base]) / 2)]
        if not bases:
            result[name] = "", rows
            continue
        base = max(bases, key=lambda base: len(same[base]))
        omitted = [field for field in tables[base] if field not in same[base]]
        phrase = f"the fields of {base}" + f" except {_names(omitted)}" * bool(omitted)
        result[name] = phrase, {field: row for field, row in rows.items() if field not in same[base]}
    return result


def _details(description: str) -> str:
    """Drop the first sentence of a description, which repeats that of the object's only operation or field."""
    return "".join(re.split(r"(?<=\.)\s+", description, maxsplit=1)[1:])


def _common_rows(tables: Iterable[Rows]) -> Rows:
    uses = Counter(item for rows in tables for item in rows.items())
    # If a name has several meanings, the most frequent one is added last, and replaces the others.
    return dict(sorted(dict(item for item, count in uses.most_common()[::-1] if count >= _COMMON_USES).items()))


def _request_rows(request: Schema, schemas: dict[str, Schema]) -> Rows:
    rows = {}
    for field, rule in request["properties"].items():
        kind = _type(rule, schemas)
        default = "required" if field in request["required"] else f"`{json.dumps(rule.get('default'))}`"
        kind = kind.removesuffix(" or null") if default == "`null`" else kind
        rows[field] = f"{kind} | {default} | {rule.get('description', '')}"
    return rows


def _object_rows(schema: Schema, schemas: dict[str, Schema]) -> Rows:
    rows = {}
    for field, rule in schema["properties"].items():
        optional = "" if field in schema["required"] else ", optional"
        rows[field] = f"{_type(rule, schemas)}{optional} | {_USUAL_NULL.sub('.', rule['description'])}"
    return rows


def _fields(head: str, base: str, rows: Rows, common: Rows) -> Iterator[str]:
    """Yield the common fields among `rows`, the reference to the table that they extend, and the other rows."""
    own = {field: row for field, row in rows.items() if common.get(field) != row}
    if others := [field for field in rows if field not in own]:
        yield f"\nCommon fields: {_names(others)}."
    if base:
        yield f"\n{'Accepts' if head == _REQUEST_HEAD else 'It has'} {base}{', and:' if own else '.'}"
    if own:
        yield head
    yield from (f"| `{field}` | {row} |" for field, row in own.items())


def _names(fields: list[str]) -> str:
    return ", ".join(f"`{field}`" for field in fields)


def _operation_link(name: str) -> str:
    return f"[`{name}`](#{name.replace('/', '')})"


def _object_link(name: str) -> str:
    return f"[{name}](#{name.lower()}-object)"


def _type(rule: Schema, schemas: dict[str, Schema]) -> str:
    """Describe a schema's type in Markdown, and record each linked object in `schemas`."""
    match rule:
        case {"anyOf": choices}:
            return " or ".join(sorted((_type(one, schemas) for one in choices), key="null".__eq__))
        case {"enum": values}:
            return ", ".join(f"`{json.dumps(value)}`" for value in values)
        case {"pattern": str(pattern)} if words := re.fullmatch(r"\^\((\w+(?:\|\w+)+)\)\$", pattern):
            return _type({"enum": words[1].split("|")}, schemas)
        case {"title": name, "properties": _}:
            schemas.setdefault(name, rule)
            return _object_link(name)
        case {"items": dict(item)}:
            return f"list of {_type(item, schemas)}"
        case {"additionalProperties": dict(value)}:
            return f"object of {_type(value, schemas)}"
        case {"contentEncoding": encoding}:
            return f"bytes in {encoding}"
        case {"type": "integer", "minimum": 0, "maximum": high} if high == _LARGEST_INTEGER:
            return "non-negative integer"
        case {"type": kind, "minimum": low, "maximum": high}:
            return f"{kind} from {int(low):,} to {int(high):,}"
    return str(rule.get("type", "any JSON"))
