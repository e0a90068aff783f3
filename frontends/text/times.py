"""Formats durations and relative times for display."""

from __future__ import annotations

import time


def duration_text(seconds: float) -> str:
    """Format a duration using its two largest non-zero units, such as "2 h 5 min"."""
    days, rest = divmod(int(seconds), 86400)
    hours, rest = divmod(rest, 3600)
    minutes, rest = divmod(rest, 60)
    parts = [f"{count} {unit}" for count, unit in ((days, "d"), (hours, "h"), (minutes, "min"), (rest, "s")) if count]
    return " ".join(parts[:2]) or "0 s"


_UNITS = (("d", 24 * 3600), ("h", 3600), ("min", 60))


def ago(at_ms: int) -> str:
    """Describe how long ago the timestamp `at_ms` was, using a single unit, such as "3 h ago"."""
    passed = time.time() - at_ms / 1000
    return next((f"{passed // size:.0f} {unit} ago" for unit, size in _UNITS if passed >= size), "just now")
