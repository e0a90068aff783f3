"""Tracks slow disk syncs. The node blocks on each sync, so to its peers a slow disk looks like a network problem."""

from __future__ import annotations

from collections import deque

SLOW_S = 1.0  # a sync that takes this long is slow
WINDOW_S = 300.0  # how long a slow sync is remembered
NOTICED_S = 3.0  # the disk counts as slow once slow syncs add up to this; any disk stalls for a second occasionally
SLOW_DISK_ADVICE = "move the home to a faster disk, or reduce other load on this disk"

_REMEMBERED = 16


class SlowSyncs:
    """Records the most recent slow syncs. `add` may be called from any thread."""

    def __init__(self) -> None:
        self._latest: deque[tuple[float, float]] = deque(maxlen=_REMEMBERED)  # when each ended, and its duration

    def add(self, now: float, duration_s: float) -> None:
        self._latest.append((now, duration_s))

    def longest(self, now: float) -> float | None:
        """If the disk is slow, return the duration in seconds of the longest recent sync. Otherwise return None."""
        recent = [duration for ended, duration in self._latest.copy() if now - ended < WINDOW_S]
        return round(max(recent), 1) if sum(recent) >= NOTICED_S else None


def slow_disk_warning(longest_s: float) -> str:
    """Return the warning to show when a node's disk is slow."""
    return (
        f"a write to this node's disk took up to {longest_s} s in the last {WINDOW_S / 60:.0f} minutes. The node"
        f" cannot respond during a write, so members may appear offline: {SLOW_DISK_ADVICE}"
    )
