"""Reads a value from its JSON data and its hint. `hints.py` describes the hint."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from contextlib import suppress
from datetime import datetime, time
from typing import Any

from zenmesh.agent.conversion import hints
from zenmesh.agent.conversion.hints import Hint, member
from zenmesh.agent.conversion.item_order import locate_items
from zenmesh.agent.conversion.parts import (
    ABSENT,
    SEQUENCES,
    SETS,
    fields_of,
    is_root_model,
    item_at,
    pair_fields,
    pair_keys,
)
from zenmesh.agent.conversion.typed_json import sort_as_json
from zenmesh.agent.values import InvalidValue

_MAX_ZONE = 64  # characters in a name
_REARRANGED = (
    "a validator changes the items of a list and also removes or reorders them, so their unset fields and time zones"
    " cannot be restored: do that in the function instead"
)


class ReceivedFields(set[str]):
    """The `model_fields_set` of a model that has received values for fields that its sender never set."""

    unset: frozenset[str] = frozenset()  # those fields. No default factory has run for them in this process


def read_with_hint(read: Callable[[Any], Any], data: object, hint: Hint, *, with_types: bool) -> Any:
    """Return `read(data)` with the hint applied. Raises InvalidValue."""
    value, data, hint = read_without_unset_nulls(read, data, hint)
    try:
        return _restore(value, data, hint, with_types)
    except TypeError:  # for example, it names an unhashable type for a key
        raise InvalidValue(hints.MALFORMED) from None


def read_without_unset_nulls(read: Callable[[Any], Any], data: object, hint: Hint) -> tuple[Any, object, Hint]:
    """Return a value, the data from which it was read, and the hint that remains to be applied.

    If possible, the nulls of unset fields are left out, so that validators see those fields as unset. Other unset
    fields are read from the data, because a default factory could not produce their values again.
    """
    pruned, rest = hints.without_unset_nulls(data, hint)
    if pruned is data:
        return read(data), data, hint
    try:
        whole = read(data)
    except InvalidValue:  # a model may reject an explicit null, although its default is None
        return read(pruned), pruned, rest
    with suppress(Exception):  # the reader requires such a field, or its validator does
        if _keeps_nulls(value := read(pruned), whole):
            return value, pruned, rest
    return whole, data, hint


def _keeps_nulls(value: Any, whole: Any) -> bool:
    """Return True if `value` has the same structure as `whole`, and None wherever that has None."""
    if type(value) is not type(whole):
        return False
    if isinstance(whole, (str, int, float)) or whole is None:
        return True
    if (fields := fields_of(type(whole))) is not None:
        return all(_keeps_nulls(getattr(value, one.name, None), getattr(whole, one.name, None)) for one in fields)
    if isinstance(whole, Mapping):
        return all(key in value and _keeps_nulls(value[key], item) for key, item in whole.items())
    if isinstance(whole, SEQUENCES):
        return len(value) == len(whole) and all(map(_keeps_nulls, value, whole))
    return not isinstance(whole, SETS) or bool(value == whole)


def _restore(value: Any, data: Any, hint: Hint, with_types: bool) -> Any:
    """Apply a hint to a value, which may be changed in place. `data` is `ABSENT` if a serializer has reshaped it."""
    if not (hint and isinstance(hint, dict)):
        return value
    if with_types and type(value) is list and hint == {"type": "tuple"}:  # a shortcut for the rows of a table
        return tuple(value)
    if with_types and "type" in hint and isinstance(value, Iterator):  # how pydantic reads an `Iterable`
        value = list(value)
    if is_root_model(value):
        value.__dict__["root"] = _restore(value.root, data, hint, with_types)
    elif fields_of(type(value)) is not None:
        _restore_model(value, data, hint, with_types)
    elif isinstance(value, MutableMapping):
        _restore_mapping(value, data, hint, with_types)
        if with_types and (build := hints.DICTIONARIES.get(member(hint, "type", str))):
            value = build(value)
    elif isinstance(value, (*SEQUENCES, *SETS)):
        value = _restore_items(value, data, member(hint, "items", list), with_types)
    if with_types and "type" in hint and type(value) in (str, list):
        value = value if (typed := hints.restore_type(hint["type"], value)) is ABSENT else typed
    if isinstance(value, (datetime, time)) and (zone := member(hint, "zone", str)):
        value = _move_to_zone(value, zone, data)
    return value


def _restore_model(model: Any, data: Any, hint: Hint, with_types: bool) -> None:
    inner, named = hints.inner_hints(hint, data), member(hint, "named", dict)
    unset, unset_names = hints.names_in(hint, "unset"), hints.names_in(hint, "unset_names")
    set_names = hints.names_in(hint, "set_names") if hint.get("class") == type(model).__name__ else set()
    is_set: dict[str, bool] = {}  # by the name of each field that the hint mentions
    for field, key in pair_fields(type(model), data):
        old, part_hint = getattr(model, field.name, None), inner.get(key) or named.get(field.name)
        if part_hint and (part := _restore(old, item_at(data, key), part_hint, with_types)) is not old:
            _force_setattr(model, field.name, part)
        if key in unset or (key is None and field.name in unset_names | set_names):
            is_set[field.name] = key is None and field.name in set_names
    if (extra := getattr(model, "__pydantic_extra__", None)) and isinstance(data, dict):
        for key in extra.keys() & unset:
            is_set[key] = False
            if extra[key] is None:  # even `exclude_unset` would include it
                del extra[key]
        extra.update({key: _restore(extra[key], data[key], inner[key], with_types) for key in extra if key in inner})
    if is_set and hasattr(model, "__pydantic_fields_set__"):
        assigned = model.__pydantic_fields_set__
        received = ReceivedFields(name for name in assigned | is_set.keys() if is_set.get(name, True))
        received.unset = frozenset(assigned - received)
        object.__setattr__(model, "__pydantic_fields_set__", received)


def _force_setattr(model: object, name: str, value: object) -> None:
    """Set a field without validation, even if the model is frozen."""
    if hasattr(model, "__struct_fields__"):
        from msgspec.structs import force_setattr

        force_setattr(model, name, value)  # type: ignore[arg-type]
    else:
        object.__setattr__(model, name, value)


def _restore_mapping(mapping: MutableMapping[Any, Any], data: Any, hint: Hint, with_types: bool) -> None:
    """The mapping is changed item by item, because it keeps its class, and `Counter.update` would add."""
    inner, named = hints.inner_hints(hint, data), member(hint, "named", dict)
    for key, place in list(pair_keys(mapping, data)):
        if part_hint := inner.get(place) or named.get(str(key)):
            mapping[key] = _restore(mapping[key], item_at(data, place), part_hint, with_types)
    if with_types and "keys" in hint:
        keys = [hints.restore_type(hint["keys"], key) if type(key) is str else key for key in mapping]
        if not any(key is ABSENT for key in keys):
            items = list(mapping.values())
            mapping.clear()
            for key, item in zip(keys, items, strict=True):
                mapping[key] = item


def _restore_items(container: Any, data: Any, inner: list[Any], with_types: bool) -> object:
    if not inner:
        return container
    items = sort_as_json(container) if isinstance(container, SETS) else list(container)
    if not (isinstance(data, list) and len(data) == len(inner)):
        data = [ABSENT] * len(inner)
    if items == data or (len(items) == len(data) and inner.count(inner[0]) == len(inner)):
        places: list[int | None] = list(range(len(items)))
    elif None in (places := locate_items(items, data)):
        if inner.count(inner[0]) < len(inner):
            raise InvalidValue(_REARRANGED)
        places = [0] * len(items)
    restored = [
        _restore(item, data[place], inner[place], with_types)
        for item, place in zip(items, places, strict=True)
        if place is not None
    ]
    if isinstance(container, deque):
        return deque(restored, container.maxlen)
    return container._make(restored) if hasattr(container, "_make") else type(container)(restored)


def _move_to_zone(moment: datetime | time, name: str, data: object) -> datetime | time:
    from zoneinfo import ZoneInfo

    try:
        zone = ZoneInfo(name[:_MAX_ZONE])
    except (KeyError, ValueError, OSError):
        raise InvalidValue(
            f"the time zone {name[:_MAX_ZONE]!r} is unknown in this Python environment: install tzdata"
        ) from None
    if isinstance(moment.tzinfo, ZoneInfo):  # a validator has chosen it
        return moment
    for fold in (0, 1):  # `astimezone` would move a time that a change of the clocks skips
        if (local := moment.replace(tzinfo=zone, fold=fold)).utcoffset() == moment.utcoffset():
            return local
    # Either a validator has changed the offset, or the sender has other rules for the zone.
    if isinstance(moment, datetime) and moment.tzinfo and str(data).replace("Z", "+00:00") == moment.isoformat():
        with suppress(OverflowError):
            return moment.astimezone(zone)
    return moment
