"""The system clocks that the runtime uses.

CLOCK_BOOTTIME drives all of the node's timers: it is monotonic and keeps counting during suspend, so a node can tell
how long its laptop slept. Wall time is for timestamps that other nodes read.
"""

from __future__ import annotations

import time

from wire.time import SECOND, Instant

PAUSE_S = 2.0  # a process that wakes this late was suspended or starved of CPU

_BOOT_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def now() -> Instant:
    """Return the microseconds since boot, including time spent suspended."""
    return time.clock_gettime_ns(_BOOT_CLOCK) // 1_000


def until_next_second() -> float:
    """Return the delay until `now` reaches a whole second.

    Periodic tasks all run on whole seconds, to minimize wakeups.
    """
    return 1 - now() % SECOND / SECOND


def wall_ms() -> int:
    """Return the wall-clock time in milliseconds since 1970."""
    return time.time_ns() // 1_000_000
