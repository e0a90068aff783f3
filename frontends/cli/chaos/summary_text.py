"""The lines that tell people what happened in a chaos run, simulated or live."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

MAX_LEADERS = 8  # that are named
MAX_LINES = 8  # about actions that did nothing


def summary_facts(happened: Mapping[str, Any]) -> dict[str, object]:
    """Return the names and values to print for the field `happened` of a result."""
    return {
        "tasks": _counts(happened["tasks"]),
        "moves": _counts(happened["moves"]),
        "decided": _counts(happened["decisions"]),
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
    """Return one line for all actions of one kind that did nothing for the same reason."""
    times: dict[tuple[str, str], list[int]] = {}
    for action in actions:
        times.setdefault((action["do"], action["why"]), []).append(action["at_ms"])
    lines = [
        f"{do} at {first} ms{f' and {len(later)} more' if later else ''} did nothing: {why}"
        for (do, why), (first, *later) in times.items()
    ]
    more = sum(map(len, list(times.values())[MAX_LINES:]))
    return lines[:MAX_LINES] + ([f"and {more} more: --json lists each"] if more else [])
