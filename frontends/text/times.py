"""Formats durations and relative times for display."""

from __future__ import annotations

import time


def duration_text(seconds: float) -> str:
    """Return a duration in its two largest units."""
    days, rest = divmod(int(seconds), 86400)
    hours, rest = divmod(rest, 3600)
    minutes, rest = divmod(rest, 60)
    parts = [f"{count} {unit}" for count, unit in ((days, "d"), (hours, "h"), (minutes, "min"), (rest, "s")) if count]
    return " ".join(parts[:2]) or "0 s"


_UNITS = (("d", 24 * 3600), ("h", 3600), ("min", 60))


def ago(at_ms: int) -> str:
    """Return the time since `at_ms` in its largest unit, such as "3 h ago"."""
    passed = time.time() - at_ms / 1000
    return next((f"{passed // size:.0f} {unit} ago" for unit, size in _UNITS if passed >= size), "just now")
