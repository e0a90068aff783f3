"""Parse times as people type them, and format times in the local time zone."""

from __future__ import annotations

import re
import time
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo

from zenmesh.errors import UsageError

EXAMPLES = 'use a format such as 15:00, 3pm, "tomorrow 9:30", "fri 14:00 Europe/Berlin", 2030-01-31T09:00Z or "in 2h"'

_DAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_UNITS = {"s": 1, "m": 60, "min": 60, "h": 3600, "d": 86400}
_PART = r"([0-9]{1,6}(?:\.[0-9]{1,3})?) ?(min|[smhd]) ?"
_DELAY = re.compile(rf"(?:in |\+)((?:{_PART})+)", re.IGNORECASE)
_TIME = re.compile(
    r"(?:(?P<day>[0-9]{4}-[0-9]{2}-[0-9]{2})[T ]|(?P<name>[a-z]+),? )?(?:at )?"
    r"(?:(?P<word>noon|midnight)|(?P<hour>[0-9]{1,2})(?::(?P<minute>[0-9]{2})(?::(?P<second>[0-9]{2})(?:\.[0-9]+)?)?)?"
    r" ?(?P<half>[ap]m\b)?) ?(?P<zone>[a-z+-]\S*)?",
    re.IGNORECASE,
)
_OFFSET = re.compile(r"(?:utc|gmt)?([+-])([01]?[0-9])(?::?([0-5][0-9]))?", re.IGNORECASE)
_THIS_MINUTE_S = 60  # "15:00", typed at 15:00:20, means today


def parse_time(text: str, now_s: float) -> float:
    """Parse a user-supplied time into a Unix timestamp. Raises UsageError.

    A time without a date refers to the next occurrence of that time.
    """
    typed = " ".join(text.split())
    if typed.lower() == "now":
        return now_s
    if delay := _DELAY.fullmatch(typed):
        return now_s + sum(float(number) * _UNITS[unit] for number, unit in re.findall(_PART, delay[1].lower()))
    try:
        found = _TIME.fullmatch(typed)
        if found is None or not (found["word"] or found["minute"] or found["half"]):
            raise ValueError(EXAMPLES)
        return _next(found, now_s)
    except (ValueError, OverflowError) as error:
        raise UsageError(f"invalid time {text!r}: {error}") from None


def _next(found: re.Match[str], now_s: float) -> float:
    zone, since_midnight = _zone(found["zone"] or ""), _since_midnight(found)
    for day in _days(found, datetime.fromtimestamp(now_s, zone).date()):
        shown = datetime(day.year, day.month, day.day, tzinfo=zone) + since_midnight
        twice = sorted(shown.replace(fold=fold).timestamp() for fold in (0, 1))  # they differ at a DST change
        if (at_s := next((one for one in twice if one > now_s - _THIS_MINUTE_S), None)) is None:
            continue
        if datetime.fromtimestamp(at_s, zone).time() != shown.time():
            raise ValueError("that time is skipped by a clock change on that day")
        return at_s
    raise ValueError("it is in the past")


def _days(found: re.Match[str], today: date) -> list[date]:
    """Return the dates that the text could refer to, earliest first."""
    name, coming = (found["name"] or "").lower(), [today + timedelta(days) for days in range(8)]
    if found["day"]:
        return [date.fromisoformat(found["day"])]
    if name in ("", "at"):
        return coming
    if name in ("today", "tomorrow"):
        return [coming[name == "tomorrow"]]
    if named := [day for day in coming if len(name) >= 3 and _DAYS[day.weekday()].startswith(name)]:
        return named
    raise ValueError(EXAMPLES)


def _since_midnight(found: re.Match[str]) -> timedelta:
    if found["word"]:
        return timedelta(hours=12 if found["word"].lower() == "noon" else 24)  # midnight is the end of the day
    hour, minute, second = (int(found[part] or 0) for part in ("hour", "minute", "second"))
    if hour not in (range(1, 13) if found["half"] else range(24)) or minute > 59 or second > 59:
        raise ValueError("the hour, minute or second is out of range")
    if found["half"]:
        hour = hour % 12 + 12 * (found["half"].lower() == "pm")
    return timedelta(hours=hour, minutes=minute, seconds=second)


def _zone(name: str) -> tzinfo | None:
    """Parse a time zone name, returning None for the local zone.

    Abbreviations are rejected because many are ambiguous.
    """
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

    if name.upper() in ("Z", "UTC", "GMT"):
        return UTC
    if offset := _OFFSET.fullmatch(name):
        return timezone(int(f"{offset[1]}1") * timedelta(hours=int(offset[2]), minutes=int(offset[3] or 0)))
    if not name or name.upper() in time.tzname:
        return None
    try:
        if "/" in name:
            return ZoneInfo(name)
    except (ZoneInfoNotFoundError, OSError, ValueError):
        pass
    raise ValueError(f"unknown time zone {name}: use a format such as UTC, +02:00 or Europe/Berlin")


def time_text(wall_ms: float, now_s: float | None = None) -> str:
    """Format a timestamp as a local time, such as "15:00 CET".

    The date is included unless it is today. Seconds are included if the time is within two minutes of now.
    """
    now_s = time.time() if now_s is None else now_s
    near = abs(wall_ms / 1000 - now_s) < 120
    at = time.localtime(round(wall_ms / 1000) if near else 60 * round(wall_ms / 60_000))
    day = "" if at[:3] == time.localtime(now_s)[:3] else "%a %d %b "
    return time.strftime(f"{day}%H:%M{':%S' * near} %Z", at)


def expected_text(expected_ms: int | None) -> str:
    """Describe when an agent is expected to be free for a queued task. Return "" if that is unknown."""
    return f"the next agent will be free by {time_text(expected_ms)}" if expected_ms else ""
