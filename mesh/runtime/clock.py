"""The clocks of a real machine.

CLOCK_BOOTTIME drives every timer of the node: it never goes back and goes on through suspend, so that a laptop that
slept knows how long. Wall time is for stamps that others read.
"""

from __future__ import annotations

import time

from wire.time import SECOND, Instant

PAUSE_S = 2.0  # a process that wakes this late was suspended, or got no CPU

_BOOT_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def now() -> Instant:
    """Microseconds since boot, sleep included."""
    return time.clock_gettime_ns(_BOOT_CLOCK) // 1_000


def until_next_second() -> float:
    """Seconds until `now` is a whole second. Periodic work waits for that, so an idle node wakes only once."""
    return 1 - now() % SECOND / SECOND


def wall_ms() -> int:
    """Milliseconds since 1970."""
    return time.time_ns() // 1_000_000
