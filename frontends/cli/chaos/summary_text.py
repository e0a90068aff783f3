"""Formats the summary of a simulated or live chaos run."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

MAX_LEADERS = 8  # the maximum number of leader changes listed
MAX_LINES = 8  # the maximum number of lines about skipped actions


def summary_facts(happened: Mapping[str, Any]) -> dict[str, object]:
    """Format the summary of a chaos run (the `happened` field of its result) as labels and values to print."""
    return {
        "tasks": _counts(happened["tasks"]),
        "migrations": _counts(happened["moves"]),
        "decisions": _counts(happened["decisions"]),
        "leader": _leaders(happened["leaders"]),
        "skipped": _skipped(happened["did_nothing"]) or None,
    }


def _counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{count} {what}" for what, count in counts.items() if count) or "none"


def _leaders(leaders: Sequence[Mapping[str, Any]]) -> str | None:
    if not leaders:
        return None
    first, *later = leaders
    changes = [f"{one['swarm']} from {one['at_ms'] / 1_000:.1f} s" for one in later[:MAX_LEADERS]]
    more = f", and {len(later) - MAX_LEADERS} more changes" if len(later) > MAX_LEADERS else ""
    return f"{first['swarm']}, " + ("then " + ", ".join(changes) + more if later else "no change")


def _skipped(actions: Sequence[Mapping[str, Any]]) -> list[str]:
    """Describe the skipped actions that the user wrote. Generated actions are often skipped, which is normal."""
    return _describe([action for action in actions if not action["generated"]])


def _describe(actions: Sequence[Mapping[str, Any]]) -> list[str]:
    """Group the skipped actions by kind and reason, and return one line per group."""
    times: dict[tuple[str, str], list[int]] = {}
    for action in actions:
        times.setdefault((action["do"], action["why"]), []).append(action["at_ms"])
    lines = [
        f"{do} at {first} ms{f' and {len(later)} more' if later else ''} had no effect: {why}"
        for (do, why), (first, *later) in times.items()
    ]
    more = sum(map(len, list(times.values())[MAX_LINES:]))
    return lines[:MAX_LINES] + ([f"and {more} more: use --json to list them all"] if more else [])
