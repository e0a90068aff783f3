"""Who brings so little that others should bring it instead.

What one session brings, no other does (`crdt.sync.shares`), so a peer that dawdles would hold back all logs that were
asked of it. Every `WINDOW` all sessions are compared with the best, the present one or those before (of which half
counts after each window). On a line where nobody brings much, nobody is judged.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import KIB

WINDOW = seconds(15)
PART = 16  # of what the best one brings: less is too little
LEAST = 512 * KIB  # in a window: the best one must have brought as much


class SlowPeers:
    """What each session brought in this window."""

    def __init__(self) -> None:
        self._brought: Counter[PeerId] = Counter()
        self._best = 0
        self.ends: Instant = 0  # of the window

    def brought(self, peer: PeerId, size: int) -> None:
        """`peer` sent so many bytes."""
        self._brought[peer] += size

    def judge(self, begun: Mapping[PeerId, Instant], now: Instant) -> list[PeerId]:
        """A window is over: who brought too little in it, of those whose sessions have gone on for half of it."""
        self._best = max([self._best // 2, *self._brought.values()])
        long = [peer for peer, since in begun.items() if now - since >= WINDOW // 2]
        slow = [peer for peer in long if PART * self._brought[peer] < self._best]
        self._brought.clear()
        self.ends = now + WINDOW
        return slow if self._best >= LEAST else []
