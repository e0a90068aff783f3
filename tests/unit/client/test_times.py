"""The client reads times as people type them, and shows them in the local zone."""

import time
from collections.abc import Iterator
from datetime import datetime

import pytest

from zenmesh.common.times import parse_time, time_text
from zenmesh.errors import UsageError

NOW = datetime.fromisoformat("2027-03-26T14:00:20+01:00").timestamp()  # a Friday; the clocks go forward on Sunday


@pytest.fixture(autouse=True)
def central_europe(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("15:00", "2027-03-26T15:00+01:00"),
        ("14:00", "2027-03-26T14:00+01:00"),
        ("9:30", "2027-03-27T09:30+01:00"),
        ("3 PM", "2027-03-26T15:00+01:00"),
        ("12am", "2027-03-27T00:00+01:00"),
        ("midnight", "2027-03-27T00:00+01:00"),
        ("tomorrow at noon", "2027-03-27T12:00+01:00"),
        ("mon 9am", "2027-03-29T09:00+02:00"),
        ("Friday 13:00", "2027-04-02T13:00+02:00"),
        ("15:00 UTC", "2027-03-26T15:00Z"),
        ("15:00 CET", "2027-03-26T15:00+01:00"),
        ("9am UTC-5", "2027-03-26T09:00-05:00"),
        ("2027-04-01T09:00:05.5+05:30", "2027-04-01T09:00:05+05:30"),
        ("2027-10-31 02:30", "2027-10-31T02:30+02:00"),
        ("in 1h 30min", "2027-03-26T15:30:20+01:00"),
        ("+90s", "2027-03-26T14:01:50+01:00"),
    ],
)
def test_time_resolves_to_the_next_matching_moment(typed: str, meant: str) -> None:
    assert parse_time(typed, NOW) == datetime.fromisoformat(meant).timestamp()


@pytest.mark.parametrize(
    ("typed", "why"),
    [
        ("", "use a format such as 15:00"),
        ("9", "use a format such as 15:00"),
        ("someday 9:00", "use a format such as 15:00"),
        ("25:00", "out of range"),
        ("13pm", "out of range"),
        ("today 9:00", "in the past"),
        ("sun 2:30", "skipped by a clock change"),
        ("9:00 IST", "unknown time zone IST"),
        ("9:00 Mars/../Olympus", "unknown time zone"),
        ("2027-02-30 9:00", "invalid time"),
    ],
)
def test_invalid_time_is_rejected_with_a_reason(typed: str, why: str) -> None:
    with pytest.raises(UsageError, match=why):
        parse_time(typed, NOW)


def test_a_time_is_shown_with_its_zone_and_another_day_is_named() -> None:
    shown = [time_text((NOW + later_s) * 1000, NOW) for later_s in (30, 3580, 3 * 86400 - 20)]
    assert shown == ["14:00:50 CET", "15:00 CET", "Mon 29 Mar 15:00 CEST"]
