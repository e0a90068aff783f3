"""Reads the machine's time zone for the core, which uses it to evaluate pool schedules."""

from __future__ import annotations

import time
from bisect import bisect_left

from lending.protocol.common.schedule import DAY_S, WEEK_S
from lending.protocol.effects.agent_io import LocalTime

AHEAD_S = 400 * DAY_S  # a zone with daylight saving time is reread twice within this period


def local_time(now_s: int) -> LocalTime:
    """Return the UTC offset at `now_s` and its upcoming changes. Assumes at most one change per week."""
    weeks = (range(start, start + WEEK_S + 1) for start in range(now_s, now_s + AHEAD_S, WEEK_S))
    shifts = (_shift(week) for week in weeks if _offset_s(week[0]) != _offset_s(week[-1]))
    return LocalTime(utc_offset_s=_offset_s(now_s), shifts=tuple(shifts))


def _shift(seconds: range) -> tuple[int, int]:
    """Find the Unix time in the range `seconds` at which the UTC offset changes. Return it with the new offset."""
    offset_s = _offset_s(seconds[-1])
    return seconds[bisect_left(seconds, True, key=lambda at_s: _offset_s(at_s) == offset_s)], offset_s


def _offset_s(at_s: int) -> int:
    return time.localtime(at_s).tm_gmtoff
