"""Matches step names between the runs of a crash test, if they contain a stored value that differs in each run."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from itertools import takewhile

_WORD = re.compile(r"[^\W_]+")


def describe_values(values: Iterable[object]) -> frozenset[str]:
    """Return the letters and digits of each stored value. A name may format it with other punctuation."""
    return frozenset("".join(_WORD.findall(json.dumps(one, ensure_ascii=False).lower())) for one in values)


def is_same_step(name: str, values: frozenset[str], other: str, other_values: frozenset[str]) -> bool:
    """Return True if two names differ only in text from their own runs' stored values. See `describe_values`."""
    start = _count_common(name, other)
    end = _count_common(name[start:][::-1], other[start:][::-1])
    own, others = (set(_WORD.findall(one[start : len(one) - end].lower())) for one in (name, other))
    return not values <= other_values and _are_in(own - others, values) and _are_in(others - own, other_values)


def _count_common(one: str, other: str) -> int:
    return len(list(takewhile(bool, map(str.__eq__, one, other))))


def _are_in(words: set[str], values: frozenset[str]) -> bool:
    return all(any(word in value for value in values) for word in words)
