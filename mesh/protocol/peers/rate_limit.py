"""A rate limit for one peer: a burst, and then a fixed amount per second.

allowance.spend(len(answer), now)
allowance.wait(now)                    # microseconds until the next answer may be sent, or 0
"""

from __future__ import annotations

from dataclasses import dataclass

from wire.time import SECOND, Instant


@dataclass(slots=True)
class RateLimit:
    """A leaky bucket that holds up to `burst` and drains at `rate` per second."""

    burst: int
    rate: int
    _spent: int = 0
    _at: Instant = 0

    def spend(self, size: int, now: Instant) -> None:
        """Count the amount `size`, which was sent to the peer, against the rate limit."""
        self._spent = self._left(now) + size
        self._at = now

    def wait(self, now: Instant) -> int:
        """Return the microseconds until more may be sent to the peer."""
        over = self._left(now) - self.burst
        return 0 if over <= 0 else over * SECOND // self.rate + 1

    def _left(self, now: Instant) -> int:
        return max(0, self._spent - (now - self._at) * self.rate // SECOND)
