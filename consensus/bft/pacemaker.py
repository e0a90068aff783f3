"""The view timeout. It runs only while work is pending, and doubles with each failed view.

    T = min(cap, T0 · 2^k)         k = views that failed since the last decision

T0 is four times the duration of the slowest recent round, clamped between `floor` and `slow`. Without the upper
bound, a faulty leader could inflate the timeout by always responding just in time, and then stall consensus for a
minute.

Both bounds grow with the number of validators (`scale`), because rounds take longer with more validators. A timeout
that is too short would trigger needless view changes. In a view change, every validator sends a message to every
other, which slows the next round even more.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass

from wire.time import Instant, seconds

_ROUNDS = 64  # recent round durations that are kept
_SLOWEST = 4  # T0 as a multiple of the slowest round
_MOST_DOUBLINGS = 16
_VALIDATORS_PER_STEP = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class TimeoutBounds:
    """The bounds of the view timeout, in microseconds."""

    floor: int = seconds(1)
    # Upper bound of T0; a slower round completes only after failed views have raised the timeout.
    slow: int = seconds(5)
    cap: int = seconds(60)


class Pacemaker:
    """The view timer of a replica."""

    def __init__(self, pace: TimeoutBounds) -> None:
        self._pace = pace
        self._rounds: deque[int] = deque(maxlen=_ROUNDS)
        self.scale = 1  # multiplies the bounds of T0 and the retransmission intervals
        self.failed = 0
        self.deadline: Instant | None = None

    def resize(self, validators: int) -> None:
        """Recompute the timeout multiplier `scale` from the number of validators in the epoch."""
        self.scale = 1 + validators // _VALIDATORS_PER_STEP

    @property
    def base(self) -> int:
        """The base timeout T0, which applies if no view has failed since the last decision."""
        slowest = max(self._rounds, default=0)
        return max(self.scale * self._pace.floor, min(self.scale * self._pace.slow, _SLOWEST * slowest))

    @property
    def round(self) -> int:
        """The median duration of recent rounds in microseconds; 0 before the first round."""
        return sorted(self._rounds)[len(self._rounds) // 2] if self._rounds else 0

    def timeout(self) -> int:
        """Return T, the timeout of the current view."""
        return min(self._pace.cap, self.base << min(self.failed, _MOST_DOUBLINGS))

    def work(self, pending: bool, now: Instant) -> None:
        """Run the view timer only while work is `pending`. A timer that is already running is not restarted."""
        if not pending:
            self.deadline = None
        elif self.deadline is None:
            self.deadline = now + self.timeout()

    def decided(self, took: int | None) -> None:
        """Reset the timer after a decision. `took` is the time since the proposal in microseconds, or None."""
        if took is not None:
            self._rounds.append(took)
        self.failed = 0
        self.deadline = None

    def view_failed(self, now: Instant) -> None:
        """Restart the timer for the next view with a doubled timeout."""
        self.failed += 1
        self.deadline = now + self.timeout()

    def due(self, now: Instant) -> bool:
        return self.deadline is not None and now >= self.deadline
