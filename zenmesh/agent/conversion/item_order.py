"""Finds the JSON data from which each item of a list was read, although a validator has sorted or filtered it."""

from __future__ import annotations

import json
from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from zenmesh.agent.conversion.parts import SEQUENCES, SETS, fields_of, is_root_model
from zenmesh.agent.conversion.typed_json import sort_as_json, to_json


def locate_items(items: list[Any], data: list[Any]) -> list[int | None]:
    """Return each item's index in `data`, or None if it has been both changed and moved."""
    item_keys: set[str] = set()
    data_keys: set[str] = set()
    outlines = [_outline(one, item_keys) for one in items], [_outline(one, data_keys) for one in data]
    shared = item_keys & data_keys  # the reader's class may have other fields
    found, given = ([json.dumps(_select(one, shared), sort_keys=True) for one in side] for side in outlines)
    in_place = {index for index, text in enumerate(found) if len(found) == len(given) and given[index] == text}
    others: defaultdict[str, deque[int]] = defaultdict(deque)
    for index, text in enumerate(given):
        if index not in in_place:
            others[text].append(index)
    places: list[int | None] = []
    for index, text in enumerate(found):
        places.append(index if index in in_place else others[text].popleft() if others[text] else None)
    is_in_order = len(found) == len(given) and all(place in (None, index) for index, place in enumerate(places))
    if is_in_order and not (None in places and _has_moved_field(*outlines, shared)):
        return list(range(len(found)))  # nothing suggests another order
    return places


def _has_moved_field(items: list[object], data: list[object], keys: set[str]) -> bool:
    """Return whether some field has the same values in both lists, but in another order."""
    found, given = (_list_columns(side, keys) for side in (items, data))
    return any(column != given[key] and _count(column) == _count(given[key]) for key, column in found.items())


def _list_columns(outlines: list[object], keys: set[str]) -> defaultdict[str, dict[int, str]]:
    """Return each field's values as JSON text, by the index of their item."""
    columns: defaultdict[str, dict[int, str]] = defaultdict(dict)
    for index, outline in enumerate(outlines):
        if isinstance(fields := _select(outline, keys), dict):
            for key, value in fields.items():
                columns[key][index] = json.dumps(value, sort_keys=True)
    return columns


def _count(column: dict[int, str]) -> Counter[str]:
    return Counter(column.values())


def _outline(value: Any, keys: set[str]) -> object:
    """Return a value's approximate JSON form without its nulls, and add its keys to `keys`."""
    if value is None or isinstance(value, (str, int)):
        return value
    if isinstance(value, float):
        return int(value) if value.is_integer() else value
    if is_root_model(value):
        return _outline(value.root, keys)
    if (fields := fields_of(type(value))) is not None:
        value = {(*one.keys, one.name)[0]: getattr(value, one.name, None) for one in fields}
    if isinstance(value, Mapping):
        keys.update(map(str, value))
        return {str(key): _outline(item, keys) for key, item in value.items() if item is not None}
    if isinstance(value, (*SEQUENCES, *SETS)):
        return [_outline(item, keys) for item in (sort_as_json(value) if isinstance(value, SETS) else value)]
    with suppress(TypeError, ValueError):
        return None if isinstance(value, Iterator) else to_json(value)
    return None


def _select(outline: object, keys: set[str]) -> object:
    if isinstance(outline, dict):
        return {key: _select(item, keys) for key, item in outline.items() if key in keys}
    return [_select(item, keys) for item in outline] if isinstance(outline, list) else outline
