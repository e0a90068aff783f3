"""Hints: what a value's JSON form cannot express. They are sent beside it, as text.

A hint mirrors its JSON value. It is an object with these optional members:

    unset    the keys of a model's fields that were never set
    fields   the hints of a model's fields, by key
    items    the hints of the items of an array or another object, in order
    zone     the name of the `ZoneInfo` of a datetime or a time
    type     the name of the type, if no annotation declares it. Only a step's result has it
    keys     likewise, the name of the type of a dictionary's keys

An input's `generated` lists the unset keys whose scalar value is no constant default. A repeated key ignores those.

A custom serializer may leave a part without a key of its own. These members describe such parts:

    named        the hints of those fields of a model by name, or of those items of a dictionary by key
    unset_names  the names of those fields that were never set
    set_names    the names of those that were set, but are read back as unset
    class        the name of the model's class. `set_names` applies only to it, since another may have other defaults

The text is that object as JSON or, if that is long, in base64 after compression with zlib. It is empty if there is
nothing to say. Hints may come from another swarm, so one that does not fit its value is ignored.
"""

from __future__ import annotations

import json
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from functools import cache, partial
from typing import Any

from zenmesh.agent.conversion.parts import ABSENT
from zenmesh.agent.values import InvalidValue
from zenmesh.agent_contract import MAX_HINTS

MALFORMED = "the hints that were sent with the value are malformed"
_MAX_UNCOMPRESSED = 200  # characters
# The JSON of a hint may have this many bytes, plus a multiple of its value's, so a small message needs little memory.
_BASE_SIZE = 1 << 20
_SIZE_FACTOR = 8

Hint = dict[str, Any]

DICTIONARIES: dict[str, Callable[[Any], dict[Any, Any]]] = {"Counter": Counter, "OrderedDict": OrderedDict}
DICTIONARIES |= {
    f"defaultdict({kind.__name__})": partial(defaultdict, kind) for kind in (int, float, list, set, dict)
}


def pack(hint: Hint, data: object) -> str:
    """Return the text of a value's hint. Raises InvalidValue if it is too long."""
    if not hint:
        return ""
    if len(text := json.dumps(hint, separators=(",", ":"))) > _MAX_UNCOMPRESSED:
        import base64
        import zlib

        size, text = len(text), base64.b64encode(zlib.compress(text.encode())).decode()
        if len(text) > MAX_HINTS or (size > _BASE_SIZE and size > _max_size(data)):
            raise InvalidValue(
                f"the record of its unset fields, time zones and undeclared types exceeds {MAX_HINTS >> 10} KiB:"
                " split the value, or convert it to plain JSON data first"
            )
    return text


def unpack(text: str, data: object) -> Hint:
    """Reverse `pack`. Raises InvalidValue."""
    if not text:
        return {}
    import base64
    import zlib

    with suppress(ValueError, RecursionError, zlib.error):
        plain = text if text[0] == "{" else zlib.decompressobj().decompress(base64.b64decode(text), _max_size(data))
        if isinstance(hint := json.loads(plain), dict):
            return hint
    raise InvalidValue(MALFORMED)


def _max_size(data: object) -> int:
    return _BASE_SIZE + _SIZE_FACTOR * len(json.dumps(data))


def names_in(hint: Hint, name: str) -> set[str]:
    return {one for one in member(hint, name, list) if isinstance(one, str)}


def inner_hints(hint: Hint, data: object) -> dict[Any, Hint]:
    """Return the hints of the parts of `data`, by key or index."""
    if not (hint and isinstance(data, (dict, list))):
        return {}
    places = data if isinstance(data, dict) else range(len(data))
    found = {**dict(zip(places, member(hint, "items", list), strict=False)), **member(hint, "fields", dict)}
    return {place: inner for place in places if (inner := found.get(place)) and isinstance(inner, dict)}


def without_unset_nulls(data: Any, hint: Hint) -> tuple[Any, Hint]:
    """Return JSON data without the nulls that stand for unset fields, and its hint. If it has none, return both."""
    if not (("unset" in hint or "fields" in hint or "items" in hint) and isinstance(data, (dict, list))):
        return data, hint
    parts = {place: without_unset_nulls(data[place], inner) for place, inner in inner_hints(hint, data).items()}
    unset = names_in(hint, "unset")
    nulls = {key for key in unset if key in data and data[key] is None} if isinstance(data, dict) else set()
    if not nulls and all(part is data[place] for place, (part, _) in parts.items()):
        return data, hint
    places = [key for key in data if key not in nulls] if isinstance(data, dict) else range(len(data))
    kept = {place: parts.get(place) or (data[place], {}) for place in places}
    rest = {**hint, "unset": sorted(unset - nulls), "fields": {}, "items": []}
    if "fields" in hint:
        rest["fields"] = {place: inner for place, (_, inner) in kept.items() if inner}
    elif any(inner for _, inner in kept.values()):
        rest["items"] = [inner for _, inner in kept.values()]
    items = {place: part for place, (part, _) in kept.items()}
    return items if isinstance(data, dict) else list(items.values()), {name: one for name, one in rest.items() if one}


@cache
def restorable_types() -> dict[str, tuple[type, Callable[[Any], object]]]:
    """Return the types that a hint can name, each with the function that builds it from its JSON form."""
    from datetime import date, time
    from decimal import Decimal
    from uuid import UUID

    def read_time(kind: Any) -> Callable[[str], object]:
        return lambda text: kind.fromisoformat(text.replace("Z", "+00:00"))  # Python 3.10 does not read the Z

    readers: dict[type, Callable[[Any], object]] = {kind: read_time(kind) for kind in (datetime, date, time)}
    readers |= {kind: kind for kind in (int, list, tuple, set, frozenset, deque, Decimal, UUID)}
    readers[bytes] = str.encode
    return {kind.__name__: (kind, read) for kind, read in readers.items()}


def restore_type(name: object, data: object) -> Any:
    """Return JSON data as the named type, or `ABSENT` if that is not possible."""
    with suppress(KeyError, TypeError, ValueError, AttributeError, ArithmeticError):
        return restorable_types()[str(name)][1](data)
    return ABSENT


def name_dictionary(value: object) -> str:
    """Return the name by which a hint restores a subclass of `dict`, or "" if it cannot."""
    factory = getattr(value.default_factory, "__name__", "") if isinstance(value, defaultdict) else None
    name = type(value).__name__ + ("" if factory is None else f"({factory})")
    return name if name in DICTIONARIES and type(value).__module__ == "collections" else ""


def member(hint: Hint, name: str, kind: type) -> Any:
    return found if isinstance(found := hint.get(name), kind) else kind()
