"""The details of a CUSTOM proposal: a JSON object that the chain orders but does not interpret.

They are encoded as UTF-8 JSON, because deterministic CBOR has no floats. Every parser must produce the same value, so
duplicate keys, unpaired surrogates and numbers beyond 64 bits are rejected.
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
PREFIX = "custom:"  # marks a custom action wherever built-in action names can also appear
_INTEGERS = range(-(1 << 63), 1 << 64)


@dataclass(frozen=True, slots=True)
class Custom:
    """The validated JSON details of a custom action."""

    text: bytes

    @classmethod
    def of(cls, details: Mapping[str, object]) -> Custom:
        """Encode a user's details. Raises UsageError."""
        _check(dict(details), 1)
        text = json.dumps(dict(details), ensure_ascii=False, separators=(",", ":")).encode()
        parse(text)
        return cls(text)


def parse(text: bytes) -> dict[str, object]:
    """Parse and validate the JSON object in `text`. Raises UsageError."""
    if len(text) > MAX_JSON:
        raise UsageError(
            f"the details are {len(text)} bytes, which exceeds the limit of {MAX_JSON}: put the data in a file and"
            " propose its hash"
        )
    try:
        details = json.loads(text.decode(), object_pairs_hook=_without_duplicates)
    except (ValueError, RecursionError):
        details = None
    if not isinstance(details, dict):
        raise UsageError("the details must be a JSON object")
    _check(details, 1)
    return details


def _without_duplicates(pairs: list[tuple[str, object]]) -> dict[str, object]:
    if len(found := dict(pairs)) < len(pairs):
        raise UsageError("the details contain a duplicate key")
    return found


def _check(value: object, depth: int) -> None:
    if isinstance(value, dict | list):
        if depth > MAX_DEPTH:
            raise UsageError(f"the details are nested deeper than {MAX_DEPTH} levels")
        for part in [*value, *value.values()] if isinstance(value, dict) else value:
            _check(part, depth + 1)
    elif isinstance(value, str) and any("\ud800" <= character <= "\udfff" for character in value):
        raise UsageError("the details contain a string that is not valid Unicode")
    elif (isinstance(value, int) and value not in _INTEGERS) or (
        isinstance(value, float) and not math.isfinite(value)
    ):
        raise UsageError("the details contain a number that does not fit in 64 bits: pass it as a string")
