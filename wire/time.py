"""Types for time: instants for durations and timers, and a hybrid logical clock (HLC) for ordering writes.

`Instant` is monotonic (CLOCK_BOOTTIME) and is meaningless on another machine. An `Hlc` stamp packs 48 bits of
wall-clock milliseconds and a 16-bit counter into one integer, so that stamps compare as integers (Kulkarni et al.,
"Logical Physical Clocks", 2014). This module never reads a clock: wall time is always passed as an argument.
"""

from __future__ import annotations

from typing import NewType

Instant = int  # microseconds since an arbitrary start, never going back
Hlc = NewType("Hlc", int)  # wall milliseconds << 16 | counter

MILLISECOND = 1_000
SECOND = 1_000_000

_COUNTER_BITS = 16
_COUNTER_MAX = (1 << _COUNTER_BITS) - 1
HLC_MAX = (1 << 64) - 1


def seconds(value: float) -> int:
    """Convert `value` seconds to whole microseconds."""
    return round(value * SECOND)


def hlc_of(wall_ms: int, counter: int = 0) -> Hlc:
    assert 0 <= counter <= _COUNTER_MAX, "the HLC counter must fit in 16 bits"
    return Hlc(wall_ms << _COUNTER_BITS | counter)


def hlc_wall_ms(stamp: int) -> int:
    """Return the wall-clock part of a stamp, in milliseconds since 1970."""
    return stamp >> _COUNTER_BITS


class HlcClock:
    """The hybrid logical clock of one author. Its stamps strictly increase, even if the wall clock goes back."""

    __slots__ = ("_last",)

    def __init__(self, last: int = 0) -> None:
        self._last = last

    @property
    def last(self) -> Hlc:
        return Hlc(self._last)

    def now(self, wall_ms: int) -> Hlc:
        """Return a new stamp that is larger than every earlier one, and not before `wall_ms`."""
        self._last = max(self._last + 1, hlc_of(wall_ms))
        return Hlc(self._last)

    def observe(self, stamp: int) -> None:
        """Advance the clock so that every stamp that it issues from now on is larger than `stamp`.

        The caller must first check that `stamp` is not in the future.
        """
        self._last = max(self._last, stamp)
