"""Hints: what a value's JSON form cannot express. They are sent beside it, as text that nodes do not read.

A hint mirrors its JSON value. It is an object with these optional members:

    unset    the keys of a model's fields that were never set
    fields   the hints of a model's fields, by key
    items    the hints of the items of an array or another object, in order
    zone     the name of a datetime's `ZoneInfo`
    type     the name of the type, if no annotation declares it. Only a step's result has it
    keys     likewise, the name of the type of a dictionary's keys

The text is that object as JSON or, if that is long, in base64 after compression with zlib. It is empty if there is
nothing to say. Hints may come from another swarm, so one that does not fit its value is ignored.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Mapping, MutableMapping
from contextlib import suppress
from datetime import datetime
from functools import cache
from typing import Any

from zenmesh.agent.conversion.parts import (
    ABSENT,
    SEQUENCES,
    SETS,
    fields_of,
    is_root_model,
    item_at,
    pair_fields,
    pair_items,
    pair_keys,
)
from zenmesh.agent.conversion.typed_json import sort_as_json
from zenmesh.agent.values import InvalidValue
from zenmesh.agent_contract import MAX_HINTS

_MAX_UNCOMPRESSED = 200  # characters
_MAX_UNPACKED = 32 << 20  # bytes

Hint = dict[str, Any]


class ReceivedFields(set[str]):
    """The `model_fields_set` of a model that has received values for fields that its sender never set."""

    unset: frozenset[str] = frozenset()  # those fields. No default factory has run for them in this process


def pack(hint: Hint) -> str:
    """Return the text of a value's hint. Raises InvalidValue if it is too long."""
    if not hint:
        return ""
    if len(text := json.dumps(hint, separators=(",", ":"))) > _MAX_UNCOMPRESSED:
        import base64
        import zlib

        size, text = len(text), base64.b64encode(zlib.compress(text.encode())).decode()
        if len(text) > MAX_HINTS or size > _MAX_UNPACKED:
            raise InvalidValue(
                f"the record of its unset fields, time zones and undeclared types exceeds {MAX_HINTS >> 10} KiB:"
                " split the value, or convert it to plain JSON data first"
            )
    return text


def unpack(text: str) -> Hint:
    """Reverse `pack`. Raises InvalidValue."""
    if not text:
        return {}
    import base64
    import zlib

    with suppress(ValueError, RecursionError, zlib.error):
        plain = text if text[0] == "{" else zlib.decompressobj().decompress(base64.b64decode(text), _MAX_UNPACKED)
        if isinstance(hint := json.loads(plain), dict):
            return hint
    raise InvalidValue("the hints that were sent with the value are malformed")


def unset_keys(hint: Hint) -> list[str]:
    return [key for key in _member(hint, "unset", list) if isinstance(key, str)]


def inner_hints(hint: Hint, data: object) -> dict[Any, Hint]:
    """Return the hints of the parts of `data`, by key or index."""
    if not (hint and isinstance(data, (dict, list))):
        return {}
    places = data if isinstance(data, dict) else range(len(data))
    found = {**dict(zip(places, _member(hint, "items", list), strict=False)), **_member(hint, "fields", dict)}
    return {place: inner for place, inner in found.items() if inner and isinstance(inner, dict)}


def without_unset_nulls(data: Any, hint: Hint) -> Any:
    """Return a copy of JSON data without the nulls that stand for unset fields."""
    if not (hint and isinstance(data, (dict, list))):
        return data
    inner, unset = inner_hints(hint, data), set(unset_keys(hint))
    if isinstance(data, list):
        return [without_unset_nulls(item, inner.get(index, {})) for index, item in enumerate(data)]
    kept = {key: item for key, item in data.items() if item is not None or key not in unset}
    return {key: without_unset_nulls(item, inner.get(key, {})) for key, item in kept.items()}


@cache
def restorable_types() -> dict[str, tuple[type, Callable[[Any], object]]]:
    """Return the types that a hint can name, each with the function that builds it from its JSON form."""
    from datetime import date, time
    from decimal import Decimal
    from uuid import UUID

    def read_time(kind: Any) -> Callable[[str], object]:
        return lambda text: kind.fromisoformat(text.replace("Z", "+00:00"))  # Python 3.10 does not read the Z

    readers: dict[type, Callable[[Any], object]] = {kind: read_time(kind) for kind in (datetime, date, time)}
    readers |= {kind: kind for kind in (int, tuple, set, frozenset, deque, Decimal, UUID)}
    readers[bytes] = str.encode
    return {kind.__name__: (kind, read) for kind, read in readers.items()}


def restore_type(name: object, data: object) -> Any:
    """Return JSON data as the named type, or `ABSENT` if that is not possible."""
    with suppress(KeyError, TypeError, ValueError, AttributeError, ArithmeticError):
        return restorable_types()[str(name)][1](data)
    return ABSENT


def restore(value: Any, data: object, hint: Hint, *, with_types: bool) -> Any:
    """Apply a hint to a value that has just been read from `data`. The value may be changed in place."""
    if not hint:
        return value
    if is_root_model(value):
        value.__dict__["root"] = restore(value.root, data, hint, with_types=with_types)
        return value
    inner = inner_hints(hint, data)

    def restore_part(part: object, place: Any) -> object:
        return restore(part, item_at(data, place), inner[place], with_types=with_types) if place in inner else part

    if fields_of(type(value)) is not None:
        _restore_model(value, data, set(unset_keys(hint)), restore_part)
    elif isinstance(value, MutableMapping):
        value.update({key: restore_part(value[key], place) for key, place in pair_keys(value, data)})
        if with_types and "keys" in hint:
            keys = [restore_type(hint["keys"], key) if type(key) is str else key for key in value]
            value = value if ABSENT in keys else dict(zip(keys, value.values(), strict=True))
    elif inner and isinstance(value, (*SEQUENCES, *SETS)):
        items = sort_as_json(value) if isinstance(value, SETS) else list(value)
        if ABSENT not in pair_items(items, data):
            value = _rebuild(value, [restore_part(item, index) for index, item in enumerate(items)])
    if with_types and "type" in hint and type(value) in (str, list):
        value = value if (typed := restore_type(hint["type"], value)) is ABSENT else typed
    if isinstance(value, datetime) and value.tzinfo is not None and (zone := _member(hint, "zone", str)):
        value = _move_to_zone(value, zone)
    return value


def _restore_model(model: Any, data: object, unset: set[str], restore_part: Callable[[object, Any], object]) -> None:
    unset_names = set()
    for field, key in pair_fields(type(model), data):
        if key is None:
            continue
        if (part := restore_part(old := getattr(model, field.name, None), key)) is not old:
            _force_setattr(model, field.name, part)
        if key in unset:
            unset_names.add(field.name)
    extra: Mapping[str, object] = getattr(model, "__pydantic_extra__", None) or {}
    if isinstance(extra, dict) and isinstance(data, dict):
        extra.update({key: restore_part(part, key) for key, part in extra.items() if key in data})
        unset_names |= unset & extra.keys()
    if unset_names and hasattr(model, "__pydantic_fields_set__"):
        received = ReceivedFields(model.__pydantic_fields_set__ - unset_names)
        received.unset = frozenset(unset_names)
        object.__setattr__(model, "__pydantic_fields_set__", received)


def _force_setattr(model: object, name: str, value: object) -> None:
    """Set a field without validation, even if the model is frozen."""
    if hasattr(model, "__struct_fields__"):
        from msgspec.structs import force_setattr

        force_setattr(model, name, value)  # type: ignore[arg-type]
    else:
        object.__setattr__(model, name, value)


def _rebuild(container: Any, items: list[object]) -> object:
    if isinstance(container, deque):
        return deque(items, container.maxlen)
    return container._make(items) if hasattr(container, "_make") else type(container)(items)


def _move_to_zone(moment: datetime, name: str) -> datetime:
    from zoneinfo import ZoneInfo

    try:
        zone = ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        raise InvalidValue(
            f"the time zone {name[:64]!r} is unknown in this Python environment: install tzdata"
        ) from None
    for fold in (0, 1):  # `astimezone` would move a time that a change of the clocks skips
        if (local := moment.replace(tzinfo=zone, fold=fold)).utcoffset() == moment.utcoffset():
            return local
    with suppress(OverflowError):
        return moment.astimezone(zone)  # the sender has other rules for the zone
    return moment


def _member(hint: Hint, name: str, kind: type) -> Any:
    return member if isinstance(member := hint.get(name), kind) else kind()
