"""Chain time, which provides the timestamp of the next block.

Chain time is normally the wall clock, but it never goes backwards. If a block was decided while clocks were ahead,
its timestamp can be years in the future. Chain time then advances from that timestamp at the rate of the monotonic
clock, until the wall clock catches up. Deadlines, tickets and certificates all use chain time.

Each node keeps its own estimate of chain time and resets that estimate after a restart, so estimates can differ. When
a block arrives, the node normally sets its estimate to the block's timestamp. However, the estimate stays unchanged
if the timestamp is ahead of it by no more than `WINDOW_MS`. Without this exception, a leader could push chain time
forward by `WINDOW_MS` with every block.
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
        """Return the chain time at `now`, given the `height` and timestamp (`head_ms`) of the last block."""
        passed_ms = self._ms + (now - self._since) // MILLISECOND
        if height != self._height:
            hurried = 0 < head_ms - passed_ms <= WINDOW_MS
            passed_ms = passed_ms if hurried else head_ms
            self._height, self._ms, self._since = height, passed_ms, now
        return wall_ms if head_ms <= wall_ms + WINDOW_MS else max(passed_ms, head_ms)
