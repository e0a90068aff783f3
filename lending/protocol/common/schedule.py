"""The hours of the week during which a pool is lent, for example `available = "Mon-Fri 19:00-07:00; Sat,Sun"`.

A window specifies days, hours, or both. The days are those on which the window opens, and it may close on the
following day. All times are seconds since 1970: `local_s` is on the lender's local clock, and `utc_s` is in UTC.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache

DAY_S = 24 * 3600
WEEK_S = 7 * DAY_S

_DAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_FIRST_MONDAY_S = 4 * DAY_S
_WINDOW = re.compile(r"([a-z,-]*)(?:(\d\d?:\d\d)-(\d\d?:\d\d))?")
_EXAMPLE = 'use a format such as "Mon-Fri 19:00-07:00; Sat,Sun"'


@dataclass(frozen=True, slots=True)
class Zone:
    """A time zone: its current UTC offset, and its upcoming offset changes as sorted (`utc_s`, new offset) pairs."""

    offset_s: int = 0
    shifts: tuple[tuple[int, int], ...] = ()

    def local_s(self, utc_s: int) -> int:
        return utc_s + next((offset_s for at_s, offset_s in reversed(self.shifts) if at_s <= utc_s), self.offset_s)


@dataclass(frozen=True, slots=True)
class Schedule:
    """A set of weekly windows, each stored as (opening time, length)."""

    windows: tuple[tuple[int, int], ...]

    def is_open(self, local_s: int) -> bool:
        return any((local_s - opens) % WEEK_S < length for opens, length in self.windows)

    def changes_in_s(self, local_s: int) -> int | None:
        """Return the seconds until the schedule next opens or closes, or None if it is always open."""
        waits = [(edge - local_s) % WEEK_S for opens, length in self.windows for edge in (opens, opens + length)]
        return min((wait for wait in waits if self.is_open(local_s + wait) != self.is_open(local_s)), default=None)

    def next_change_s(self, utc_s: int, zone: Zone) -> int | None:
        """Return when the schedule next opens or closes, in UTC, or None if it is always open."""
        if (wait_s := self.changes_in_s(zone.local_s(utc_s))) is None:
            return None
        shift_s = next((at_s for at_s, _ in zone.shifts if utc_s < at_s <= utc_s + wait_s), None)
        if shift_s is None:
            return utc_s + wait_s
        changes = self.is_open(zone.local_s(shift_s)) != self.is_open(zone.local_s(utc_s))
        return shift_s if changes else self.next_change_s(shift_s, zone)


@lru_cache(maxsize=128)
def parse_schedule(text: str) -> Schedule:
    """Parse the `available` setting. An empty string means always. Raises ValueError with a user-facing message."""
    windows = []
    for part in [part for part in "".join(text.lower().split()).split(";") if part] or [""]:
        match = _WINDOW.fullmatch(part)
        if match is None:
            raise ValueError(f"{text!r} is not a valid schedule: {_EXAMPLE}")
        opens, closes = _time_s(match[2] or "0:00"), _time_s(match[3] or "24:00")
        length = (closes - opens) % DAY_S or DAY_S
        windows += [(_FIRST_MONDAY_S + day * DAY_S + opens, length) for day in _days(match[1] or "mon-sun")]
    return Schedule(tuple(windows))


def _time_s(text: str) -> int:
    hours, minutes = map(int, text.split(":"))
    if minutes > 59 or (hours, minutes) > (24, 0):
        raise ValueError(f"{text} is not a valid time of day: {_EXAMPLE}")
    return hours * 3600 + minutes * 60


def _days(text: str) -> list[int]:
    days = []
    for span in text.split(","):
        start, dash, end = span.partition("-")
        first, last = _day(start), _day(end if dash else start)
        days += [(first + step) % 7 for step in range((last - first) % 7 + 1)]
    return days


def _day(name: str) -> int:
    for number, day in enumerate(_DAYS):
        if len(name) >= 3 and day.startswith(name):
            return number
    raise ValueError(f"{name!r} is not a day of the week: {_EXAMPLE}")
