"""Detects peers that send sync data so slowly that their logs should be fetched from other peers.

Each log is fetched by only one session (`crdt.sync.shares`), so a slow peer would delay all logs assigned to it.
Every `WINDOW`, each session's rate is compared with the best rate seen so far. That best rate is halved after each
window. If even the best rate is low, no peer counts as slow.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import KIB

WINDOW = seconds(15)
PART = 16  # a peer is slow below 1/PART of the best rate
LEAST = 512 * KIB  # minimum bytes that the best peer must deliver in a window


class SlowPeers:
    """Counts the bytes that each session delivers in the current window."""

    def __init__(self) -> None:
        self._brought: Counter[PeerId] = Counter()
        self._best = 0
        self.ends: Instant = 0  # end of the current window

    def brought(self, peer: PeerId, size: int) -> None:
        self._brought[peer] += size

    def judge(self, begun: Mapping[PeerId, Instant], now: Instant) -> list[PeerId]:
        """End the window and return the slow peers. Only sessions that lasted at least half a window are judged."""
        self._best = max([self._best // 2, *self._brought.values()])
        long = [peer for peer, since in begun.items() if now - since >= WINDOW // 2]
        slow = [peer for peer in long if PART * self._brought[peer] < self._best]
        self._brought.clear()
        self.ends = now + WINDOW
        return slow if self._best >= LEAST else []
