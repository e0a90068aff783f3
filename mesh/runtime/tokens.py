"""Token buckets, which limit the burst size and the rate at which a peer may send.

Taking more tokens than a bucket holds creates a debt, and `take` returns the time until the debt is repaid. The
caller decides how to respond: it may report an offence (for a non-member), pause reading (for a member), or drop the
message (for gossip).
"""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(slots=True, kw_only=True)
class Tokens:
    """A token bucket that starts full and refills at `rate` tokens per second."""

    burst: float
    rate: float
    level: float = field(init=False)
    at: float = 0.0

    def __post_init__(self) -> None:
        self.level = self.burst

    def take(self, cost: float, now: float) -> float:
        """Take `cost` tokens, even if that makes the bucket's balance negative.

        Return the number of seconds until the balance is back to zero, or 0 if it is not negative.
        """
        self._refill(now)
        self.level -= cost
        return max(0.0, -self.level / self.rate)

    def try_take(self, now: float) -> bool:
        """Take one token and return True, or return False without taking anything if no token is available."""
        self._refill(now)
        if self.level < 1:
            return False
        self.level -= 1
        return True

    def has(self, cost: float, now: float) -> bool:
        """Return True if the bucket currently holds at least `cost` tokens."""
        self._refill(now)
        return self.level >= cost

    def debt(self, now: float) -> float:
        """Return the number of seconds until the bucket's balance is no longer negative."""
        return self.take(0, now)

    def _refill(self, now: float) -> None:
        self.level = min(self.burst, self.level + (now - self.at) * self.rate)
        self.at = now
