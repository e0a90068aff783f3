"""Generates the table of action details in `spec/consensus.md`: each field's type, bounds and default."""

from __future__ import annotations

from dataclasses import MISSING, fields
from enum import StrEnum
from typing import Any

from msgspec import inspect

from consensus.governance.actions import ACTIONS, Hex, SwarmHex

_SWARM, _HEX = (inspect.type_info(kind) for kind in (SwarmHex, Hex))


def details() -> str:
    """Return a text block that lists each action with its fields, formatted like the message layouts."""
    return "\n".join(
        ["```text", "\n\n".join(_action(name, action.layout) for name, action in ACTIONS.items()), "```", ""]
    )


def _action(name: str, layout: type) -> str:
    info = inspect.type_info(layout)
    assert isinstance(info, inspect.DataclassType)
    defaults = {field.name: field.default for field in fields(layout)}
    rows = [
        (f.name + "?" * (defaults[f.name] is not MISSING), f"{_spelled(f.type)}{_default(defaults[f.name])}")
        for f in info.fields
    ]
    width = max(len(field) for field, _ in rows)
    return "\n".join([name, *(f"  {field:{width}}  {kind}" for field, kind in rows)])


def _default(value: object) -> str:
    if value is MISSING:
        return ""
    said = f'"{value.value}"' if isinstance(value, StrEnum) else value
    return (
        f", default {'empty' if said in ('', ()) else {None: 'null', True: 'true', False: 'false'}.get(said, said)}"  # type: ignore[call-overload]
    )


def _spelled(kind: Any) -> str:
    match kind:
        case inspect.UnionType(types=types):
            last = ["null"] if any(isinstance(one, inspect.NoneType) for one in types) else []
            return " or ".join([_spelled(one) for one in types if not isinstance(one, inspect.NoneType)] + last)
        case _ if kind == _SWARM:
            return "hex of a swarm id"
        case _ if kind == _HEX:
            return f"hex of 1…{(kind.max_length or 0) // 2} bytes"
        case inspect.StrType(min_length=low, max_length=high):
            return "text" if high is None else f"text {low or 0}…{high}"
        case inspect.IntType(ge=0, le=0x7FFF_FFFF_FFFF_FFFF):
            return "uint"
        case inspect.IntType(ge=low, le=high):
            return "int" if low is None else f"int {low}…{high}"
        case inspect.EnumType(cls=cls):
            return "one of " + ", ".join(f'"{word.value}"' for word in cls)
        case inspect.LiteralType(values=values):
            return "one of " + ", ".join(f'"{word}"' for word in values)
        case inspect.VarTupleType(item_type=item, max_length=high):
            return f"[{_spelled(item)}] ≤ {high}"
        case inspect.TupleType(item_types=items):
            return f"[{', '.join(map(_spelled, items))}]"
        case inspect.BoolType():
            return "bool"
    raise AssertionError(f"no notation for {kind}")
