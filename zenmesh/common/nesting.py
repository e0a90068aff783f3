"""Limits the nesting depth of JSON, since parser limits differ between Python versions."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import accumulate

MAX_NESTING = 400  # levels: Python programs cannot read or print much deeper JSON
MAX_VALUE_DEPTH = 64  # of a value in an API request, such as a task's input

_DEPTH_CHANGES = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")  # as signed bytes
_OTHER_BYTES = bytes(set(range(256)) - set(b'[{]}"'))


def check_nesting(text: bytes) -> None:
    """Raise ValueError if a valid JSON text is nested too deep."""
    if len(text) <= MAX_NESTING:
        return
    if b"\\" in text:
        text = text.replace(b"\\\\", b"").replace(b'\\"', b"")
    marks = text.translate(_DEPTH_CHANGES, _OTHER_BYTES).replace(b'""', b"")
    outside_strings = b"".join(marks.split(b'"')[::2])
    if max(accumulate(memoryview(outside_strings).cast("b")), default=0) > MAX_NESTING:
        raise ValueError(f"it is nested more than {MAX_NESTING} levels deep")


def check_value_depth(value: object) -> None:
    """Raise ValueError if a decoded JSON value is nested too deep for an API request."""
    level = [value]
    for _ in range(MAX_VALUE_DEPTH):
        level = [inner for outer in level if isinstance(outer, dict | list) for inner in _children(outer)]
        if not level:
            return
    raise ValueError(f"the value is nested deeper than {MAX_VALUE_DEPTH} levels")


def _children(value: dict[str, object] | list[object]) -> Iterable[object]:
    return value.values() if isinstance(value, dict) else value
