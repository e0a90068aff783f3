"""Limits the nesting depth of JSON from other members, since parser limits differ between Python versions."""

from __future__ import annotations

import re
from itertools import accumulate

MAX_NESTING = 400  # levels: Python programs cannot read or print much deeper JSON

_NO_BRACKET = re.compile(rb'"(?:[^"\\]++|\\.)*+"|[^"\[\]{}]++')  # in valid JSON: a string, or other text


def check_nesting(text: bytes) -> None:
    """Raise ValueError if a valid JSON text is nested too deep."""
    if text.count(b"[") + text.count(b"{") > MAX_NESTING:
        brackets = _NO_BRACKET.sub(b"", text)
        if max(accumulate(1 if bracket in b"[{" else -1 for bracket in brackets), default=0) > MAX_NESTING:
            raise ValueError(f"it is nested more than {MAX_NESTING} levels deep")
