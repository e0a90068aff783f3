"""Keeps the untyped parts of pydantic-ai's results, such as a tool's return value and metadata.

pydantic-ai's own codec turns them into JSON data. Its payload is still stored, because version 0.11 reads that. It
has one more member, with each part that is not JSON data already.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import fields, is_dataclass
from functools import reduce
from typing import Any

from pydantic_ai.messages import is_multi_modal_content

from zenmesh.agent.conversion.parts import ABSENT
from zenmesh.agent.conversion.round_trip import copy_if_plain
from zenmesh.agent.conversion.typed_json import PLAIN
from zenmesh.contrib._results import decode_result, encode_result

_Path = tuple[str | int, ...]  # of attributes and indices

_PARTS = "zenmesh_parts"
_RETURNED = ("result", "return_value")
_UNTYPED = (*_RETURNED, "args", "content", "metadata", "provider_details")


def dump_value(codec: Any, value: Any, annotation: Any = PLAIN) -> Any:
    """Return an operation's payload. `annotation` is the return type of a tool's function."""
    parts = {path: encode_result(part, annotation if path[-1] in _RETURNED else PLAIN) for path, part in _find(value)}
    try:
        payload = codec.dump(value)
    except ValueError:  # such as an object without a JSON form. The result of an action must not be lost
        payload = codec.dump(reduce(lambda whole, path: _replace(whole, path, None), parts, value))
    for path, stored in parts.items():
        with suppress(LookupError, TypeError):
            if stored["json"] == _read(payload, path):
                del stored["json"]
    return {**payload, _PARTS: list(parts.items())} if parts else payload


def load_value(source: str, codec: Any, payload: Any, annotation: Any = PLAIN) -> Any:
    """Reverse `dump_value`."""
    parts = payload.pop(_PARTS, ()) if isinstance(payload, dict) else ()
    value = codec.load(payload)
    for path, stored in parts:
        stored = {"json": _read(payload, path), **stored} if stored.keys() == {"hints"} else stored
        where = f"{source} ({path[-1]})" if path[-1] not in _RETURNED else source
        value = _replace(value, path, decode_result(where, stored, annotation))
    return value


def _find(value: Any, path: _Path = ()) -> Iterator[tuple[_Path, object]]:
    """Yield the untyped parts that the codec would change. It keeps files."""
    if not (is_dataclass(value) and type(value).__module__.startswith("pydantic_ai.")):
        return
    for name in (one.name for one in fields(value)):
        part = getattr(value, name)
        items = part if isinstance(part, list) else [part]
        if name == "parts":
            for index, item in enumerate(part):
                yield from _find(item, (*path, name, index))
        elif name == "response" or (name == "result" and hasattr(part, "return_value") and is_dataclass(part)):
            yield from _find(part, (*path, name))
        elif name in _UNTYPED and (name != "content" or "parts" in path):
            has_files = name in ("content", *_RETURNED)
            if copy_if_plain([one for one in items if not (has_files and is_multi_modal_content(one))]) is ABSENT:
                yield (*path, name), part


def _read(payload: Any, path: _Path) -> Any:
    return reduce(lambda data, key: data[key], path, payload)


def _replace(whole: Any, path: _Path, part: object) -> Any:
    """Return a copy of `whole` with `part` at `path`."""
    if not path:
        return part
    if isinstance(key := path[0], int):
        return [_replace(one, path[1:], part) if index == key else one for index, one in enumerate(whole)]
    if key not in {one.name for one in fields(whole)}:  # the path is the borrower's
        raise ValueError(f"a stored result has no field {key!r}")
    object.__setattr__(changed := copy.copy(whole), key, _replace(getattr(whole, key), path[1:], part))
    return changed
