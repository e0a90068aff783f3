"""The timing rules and rate limits of RFC 6762. All times are in seconds."""

from __future__ import annotations

import math

from mesh.runtime.tokens import Tokens
from wire.rng import Rng

# §5.2 and §6: hosts that start or respond together must not all send simultaneously.
JITTER_S = (0.020, 0.120)
LONGEST_GAP_S = 3600.0  # §5.2: the interval between queries starts at one second and doubles up to this
_GAP_JITTER = 0.1  # fraction
ASK_BACK_S = 1.0  # how long an unknown host that sent a query has to announce itself before we query it
ASK_BACK_AGAIN_S = 60.0
MAX_SILENT_HOSTS = 256


class QueryPace:
    """The schedule for mDNS queries, with exponential backoff. Call `restart` when the network changes."""

    def __init__(self, rng: Rng, now: float) -> None:
        self._rng = rng
        self._asked = 0
        self.next_at = now
        self.restart(now)

    def restart(self, now: float) -> None:
        """Restart the schedule, with the first query after a random jitter."""
        self._asked = 0
        self.next_at = now + self._rng.uniform(*JITTER_S)

    def asked(self, now: float) -> None:
        """Record that a query was sent, and schedule the next one."""
        gap = min(2.0**self._asked, LONGEST_GAP_S)
        self._asked += 1
        self.next_at = now + gap * self._rng.uniform(1 - _GAP_JITTER, 1 + _GAP_JITTER)


class SourceLimiter:
    """A token bucket per sender, for at most `max_sources` senders. The least recently seen is evicted first."""

    def __init__(self, rate_per_s: float, burst: float, max_sources: int) -> None:
        self._rate_per_s = rate_per_s
        self._burst = burst
        self._max_sources = max_sources
        self._buckets: dict[str, Tokens] = {}

    def allow(self, source: str, now: float) -> bool:
        """Whether the rate limit allows another packet from `source` at `now`."""
        bucket = self._buckets.pop(source, None) or Tokens(burst=self._burst, rate=self._rate_per_s, at=now)
        if len(self._buckets) >= self._max_sources:
            del self._buckets[next(iter(self._buckets))]
        self._buckets[source] = bucket
        return bucket.try_take(now)


class SilentHosts:
    """Schedules queries to hosts that send mDNS queries but have never responded to one.

    When such a host sends a query, this node sends its own query one second later, at most once per minute per host.
    """

    def __init__(self) -> None:
        self._due: dict[str, float] = {}
        self._again: dict[str, float] = {}

    def asked_by(self, address: str, now: float) -> None:
        """Schedule a query to `address`, which has sent a query but has never answered one."""
        if now < self._again.get(address, now):
            return
        self._again.pop(address, None)
        if len(self._again) >= MAX_SILENT_HOSTS:
            del self._again[next(iter(self._again))]
        self._again[address] = now + ASK_BACK_AGAIN_S
        if len(self._due) < MAX_SILENT_HOSTS:
            self._due.setdefault(address, now + ASK_BACK_S)

    def due(self, now: float) -> list[str]:
        """Remove and return the hosts that are due to be queried."""
        ready = [address for address, at in self._due.items() if at <= now]
        for address in ready:
            del self._due[address]
        return ready

    def next_at(self) -> float:
        """Return the time at which the next host is due, or infinity if there is none."""
        return min(self._due.values(), default=math.inf)
