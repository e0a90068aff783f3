"""The details of a CUSTOM proposal: a JSON object that the chain orders, and does not interpret.

They travel as JSON text in UTF-8, because deterministic CBOR has no floats. Every reader must find the same value in
that text, so it may have no duplicate key, no unpaired surrogate, and no number beyond 64 bits.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from dataclasses import dataclass

from wire.errors import UsageError
from wire.types import KIB

MAX_JSON = 4 * KIB  # each node keeps the last 1,024 decisions in its state
MAX_DEPTH = 16
PREFIX = "custom:"  # before the name of a custom action, where built-in actions are named too
_INTEGERS = range(-(1 << 63), 1 << 64)


@dataclass(frozen=True, slots=True)
class Custom:
    """Details that `parse` accepts."""

    text: bytes

    @classmethod
    def of(cls, details: Mapping[str, object]) -> Custom:
        """Encode a user's details. Raises UsageError."""
        _check(dict(details), 1)
        text = json.dumps(dict(details), ensure_ascii=False, separators=(",", ":")).encode()
        parse(text)
        return cls(text)


def parse(text: bytes) -> dict[str, object]:
    """Return the object in `text`. Raises UsageError."""
    if len(text) > MAX_JSON:
        raise UsageError(f"the details have {len(text)} bytes, and the limit is {MAX_JSON}: propose a file's hash")
    try:
        details = json.loads(text.decode(), object_pairs_hook=_without_duplicates)
    except (ValueError, RecursionError):
        details = None
    if not isinstance(details, dict):
        raise UsageError("the details are not a JSON object")
    _check(details, 1)
    return details


def _without_duplicates(pairs: list[tuple[str, object]]) -> dict[str, object]:
    if len(found := dict(pairs)) < len(pairs):
        raise UsageError("the details have a key twice")
    return found


def _check(value: object, depth: int) -> None:
    if isinstance(value, dict | list):
        if depth > MAX_DEPTH:
            raise UsageError(f"the details are nested deeper than {MAX_DEPTH} levels")
        for part in [*value, *value.values()] if isinstance(value, dict) else value:
            _check(part, depth + 1)
    elif isinstance(value, str) and any("\ud800" <= character <= "\udfff" for character in value):
        raise UsageError("the details have a text that is not Unicode")
    elif (isinstance(value, int) and value not in _INTEGERS) or (
        isinstance(value, float) and not math.isfinite(value)
    ):
        raise UsageError("the details have a number that does not fit into 64 bits: write it as a text")
