"""A host's simulated clocks. The monotonic clock may drift; the wall clock may also be offset, jump or freeze.

`World.now` is the true time. `monotonic(now)` drives a host's timers, while `wall_ms(now)` only provides timestamps.
Drift changes the speed of both clocks from the moment it is set. The monotonic clock never goes backwards.
"""

from __future__ import annotations

from dataclasses import dataclass

WALL_START_MS = 1_800_000_000_000  # a correct wall clock at true time 0
_PPM = 1_000_000


@dataclass(slots=True)
class Clocks:
    """The clocks of one host; all times in microseconds unless the name says otherwise."""

    drift_ppm: int = 0
    wall_offset_ms: int = 0
    frozen_ms: int | None = None  # the reading of a frozen wall clock
    _since: int = 0  # true time of the last change of speed
    _then: int = 1_000_000  # the monotonic reading at that time; it never starts at 0

    def monotonic(self, now: int) -> int:
        """Return CLOCK_BOOTTIME at true time `now`."""
        return self._then + (now - self._since) * (_PPM + self.drift_ppm) // _PPM

    def true_time_of(self, instant: int) -> int:
        """Return the first true time at which the monotonic clock has reached `instant`."""
        return self._since + -(-(instant - self._then) * _PPM // (_PPM + self.drift_ppm))

    def wall_ms(self, now: int) -> int:
        """Return the wall clock's reading at true time `now`."""
        if self.frozen_ms is not None:
            return self.frozen_ms
        return WALL_START_MS + self.wall_offset_ms + (self.monotonic(now) - 1_000_000) // 1_000

    def is_wrong(self, now: int) -> bool:
        """Whether the wall clock differs from true time by more than rounding."""
        return abs(self.wall_ms(now) - WALL_START_MS - now // 1_000) > 1

    def drift(self, now: int, ppm: int) -> None:
        """Make the clocks run too fast from now on, by `ppm` parts per million."""
        self._since, self._then = now, self.monotonic(now)
        self.drift_ppm = ppm

    def freeze(self, now: int) -> None:
        self.frozen_ms = self.wall_ms(now)

    def correct(self, now: int) -> None:
        """Set the wall clock to true time and remove the drift."""
        self.drift(now, 0)
        self.frozen_ms, self.wall_offset_ms = None, 0
        self.wall_offset_ms = WALL_START_MS + now // 1_000 - self.wall_ms(now)
