"""The time for the next block.

Normally this is the wall clock. But chain time never goes back. If a block was decided by a clock that was ahead, it
can lie years in the future. Chain time then runs on from that block at the pace of the monotonic clock, until the
wall clock catches up. Deadlines, tickets and certificates all use chain time.

Each node counts on its own and starts again after a restart, so nodes can differ. A node adopts the time of each new
block, unless that time is ahead of its own by at most `WINDOW_MS`. Without this exception, a leader could push the
time forward by one window per block.
"""

from __future__ import annotations

from wire.time import MILLISECOND, Instant

WINDOW_MS = 10_000  # the allowed clock skew between queens


class ChainClock:
    """One node's estimate of the current chain time."""

    __slots__ = ("_height", "_ms", "_since")

    def __init__(self) -> None:
        self._height = -1
        self._ms = 0
        self._since: Instant = 0

    def read(self, height: int, head_ms: int, now: Instant, wall_ms: int) -> int:
        """Return the chain time at `now`, given the last block's `height` and its time `head_ms`."""
        passed_ms = self._ms + (now - self._since) // MILLISECOND
        if height != self._height:
            hurried = 0 < head_ms - passed_ms <= WINDOW_MS
            passed_ms = passed_ms if hurried else head_ms
            self._height, self._ms, self._since = height, passed_ms, now
        return wall_ms if head_ms <= wall_ms + WINDOW_MS else max(passed_ms, head_ms)
