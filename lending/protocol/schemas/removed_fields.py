"""Finds the fields of an input that an earlier schema declared, and that the current one ignores.

A union counts as having the fields of all its members, so the input need not be validated.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from lending.protocol.schemas.validation import Schema, member, resolved, union_members

MAX_PLACES = 5000  # more than real schemas have, because each has at most 64 KiB


class _Place:
    """What several schemas say about one position in a value."""

    def __init__(self, parts: Sequence[tuple[object, Schema]]) -> None:
        """`parts` are subschemas, each with its root."""
        self._members = [(one, root) for part, root in parts for one in union_members(resolved(part, root), root)]
        self.fields = {name for one, _ in self._members for name in member(one, "properties", dict)}
        self.reads_any_field = any(_reads_any_field(one) for one, _ in self._members)
        self.tuple_length = max((len(member(one, "prefixItems", list)) for one, _ in self._members), default=0)

    def parts_at(self, key: str | int) -> list[tuple[object, Schema]]:
        """Return the subschemas for a field or an index."""
        parts = ((_part_at(one, key), root) for one, root in self._members)
        return list({id(part): (part, root) for part, root in parts if part}.values())


def _reads_any_field(schema: Schema) -> bool:
    if "properties" in schema:
        return schema.get("additionalProperties", False) is not False
    return bool(schema.get("type", "object") == "object")


def _part_at(schema: Schema, key: str | int) -> object:
    if isinstance(key, str):
        return member(schema, "properties", dict).get(key, schema.get("additionalProperties"))
    first = member(schema, "prefixItems", list)
    return first[key] if key < len(first) else schema.get("items")


class RemovedFields:
    """Compares inputs with the JSON Schema of an agent's input, and with its earlier ones."""

    def __init__(self, current: Schema, earlier: Sequence[Schema]) -> None:
        self._top = _Place([(current, current)]), _Place([(one, one) for one in earlier])
        self._places: dict[tuple[int, ...], _Place] = {}  # by the identities of their subschemas
        self._inner: dict[tuple[_Place, str | int | None], _Place | None] = {}

    def find(self, data: bytes) -> Iterator[str]:
        """Yield the path of each removed field in a JSON input, outermost first. Invalid JSON has none."""
        try:
            pending: list[tuple[str, Any, _Place, _Place]] = [("", msgspec.json.decode(data), *self._top)]
        except (ValueError, msgspec.MsgspecError, RecursionError):
            return
        for prefix, value, now, before in pending:
            for key, item in _entries(value):
                if key in before.fields and key not in now.fields and not now.reads_any_field:
                    yield f"{prefix}{key}"
                elif (
                    isinstance(item, dict | list)
                    and (inner_before := self._at(before, key))
                    and (inner_now := self._at(now, key))
                ):
                    pending.append((f"{prefix}{key}.", item, inner_now, inner_before))

    def _at(self, place: _Place, key: str | int) -> _Place | None:
        """Return the place inside another, or None if no schema describes it."""
        is_named = key in place.fields if isinstance(key, str) else key < place.tuple_length
        slot = place, key if is_named else None if isinstance(key, str) else -1
        if slot not in self._inner:
            parts = place.parts_at(key)
            identity = tuple(id(part) for part, _ in parts)
            if parts and identity not in self._places and len(self._places) < MAX_PLACES:
                self._places[identity] = _Place(parts)
            self._inner[slot] = self._places.get(identity)
        return self._inner[slot]


def _entries(value: object) -> Iterable[tuple[str | int, Any]]:
    return value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
