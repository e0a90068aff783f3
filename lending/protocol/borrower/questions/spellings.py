"""Converts the usual spellings of numbers, dates, times and durations to their JSON or ISO 8601 form.

Each function takes stripped text, and returns None if it does not recognize the text. It raises `Ambiguous` instead
of guessing a locale. Ranges, such as the number of days in a month, are left to the validator.
"""

from __future__ import annotations

import re
from fractions import Fraction

MAX_LENGTH = 200  # callers pass no longer text, which bounds the work of the patterns

_SPACES = " \u00a0\u2009\u202f"
_PLAIN = re.compile(r"(\d+\.?\d*|\.\d+)(e[+-]?\d{1,3})?", re.ASCII | re.IGNORECASE)
_GROUPED = re.compile(rf"([1-9]\d{{0,2}}([,.'_{_SPACES}])\d{{3}}(?:\2\d{{3}})*)(?:(?!\2)[.,](\d+))?", re.ASCII)
_ONE_GROUP = re.compile(r"[1-9]\d{0,2}([,.])\d{3}", re.ASCII)
_DECIMAL_COMMA = re.compile(r"\d+,\d+", re.ASCII)

_MONTHS = "january february march april may june july august september october november december"
_DAY, _MONTH, _YEAR = r"(?P<day>\d\d?)(?:st|nd|rd|th|\.)?", r"(?P<month>[a-z]{3,9})\.?", r"(?P<year>\d{4})"
_DATES = (
    rf"{_YEAR}(?P<mark>[-/.])(?P<month>\d\d?)(?P=mark)(?P<day>\d\d?)",
    r"(?P<year>(?:19|2\d)\d\d)(?P<month>\d\d)(?P<day>\d\d)",  # DDMMYYYY would have the month 19 or 20
    rf"{_DAY}[- ]{_MONTH},?[- ]{_YEAR}",
    rf"{_MONTH} {_DAY},? {_YEAR}",
    rf"(?P<first>\d\d?)(?P<mark>[-/.])(?P<second>\d\d?)(?P=mark){_YEAR}",
)
_BEFORE_TIME = r"(?:(?:t|,? (?:at )?)(?P<time>.+))?"
_TIME = re.compile(
    r"(?P<hour>\d\d?)(?::(?P<minute>\d\d)(?P<second>:\d\d(?:\.\d{1,9})?)?)?(?: ?(?P<half>[ap])\.?m\.?)?"
    r" ?(?P<utc>z$|utc|gmt)?(?:(?P<sign>[+-])(?P<hours>\d\d?|\d\d(?=\d\d$))(?::?(?P<minutes>(?<=\d\d|.:)\d\d))?)?",
    re.ASCII,
)

_UNITS = {  # in microseconds
    name: size
    for names, size in (
        ("ms millisecond milliseconds", 1000),
        ("s sec secs second seconds", 10**6),
        ("m min mins minute minutes", 60 * 10**6),
        ("h hr hrs hour hours", 3600 * 10**6),
        ("d day days", 86400 * 10**6),
        ("w wk week weeks", 7 * 86400 * 10**6),
    )
    for name in names.split()
}
_AMOUNT = re.compile(r"(\d+(?:\.\d+)?) ?([a-z]+)(?:,? (?:and )?)?", re.ASCII)
_MONTHS_OR_YEARS = re.compile(
    r"[+-]?((?i:p\d[^t]*[ym]|[\d.]+ ?(mos?|months?|y|yrs?|years?)(?![a-z]))|\d.*(?<=[\d ])M$)"
)
_CLOCK = re.compile(r"(?:(\d+) ?d(?:ays?)?,? )?(\d+):([0-5]\d):([0-5]\d(?:\.\d+)?)", re.ASCII)


class Ambiguous(ValueError):
    """The text has more than one plausible meaning. The message says what to type instead."""

    def __init__(self, text: str, advice: str) -> None:
        super().__init__(f"{text!r} is ambiguous: {advice}")


def read_number(text: str, *, is_integer: bool = False) -> str | None:
    """Return a number as text that `float`, `Decimal` and `Fraction` accept."""
    sign = "-" if text.startswith(("-", "\u2212")) else ""
    digits = text[1:] if sign or text.startswith("+") else text
    if (found := _ONE_GROUP.fullmatch(digits)) and (found[1] == "," or is_integer):
        whole, fraction = digits.split(found[1])
        small = f"{whole}.{fraction}".rstrip("0").removesuffix(".")
        other = "" if is_integer and "." in small else f", or {sign}{small} if it is a decimal point"
        mark = "comma" if found[1] == "," else "dot"
        raise Ambiguous(text, f"type {sign}{whole}{fraction} if the {mark} separates thousands{other}")
    if _PLAIN.fullmatch(digits):
        return sign + digits
    if found := _GROUPED.fullmatch(digits):
        return sign + found[1].replace(found[2], "") + (f".{found[3]}" if found[3] else "")
    return sign + digits.replace(",", ".") if _DECIMAL_COMMA.fullmatch(digits) else None


def read_date(text: str) -> str | None:
    date, time = _split_date(text)
    return None if time else date


def read_datetime(text: str) -> str | None:
    """A date without a time is returned as it is, and means midnight."""
    date, time = _split_date(text)
    if date is None or not time:
        return date
    clock = read_time(time, may_be_range=f"t{time}" not in text.lower().replace(" at ", " "))
    return clock and f"{date}T{clock}"


def read_time(text: str, *, may_be_range: bool = True) -> str | None:
    """Without am or pm, the time is on the 24-hour clock."""
    if re.fullmatch(r"\d{1,4}|\d\d?[.,]\d+", text, re.ASCII):
        raise Ambiguous(text, "type a time with a colon, such as 15:30")
    found = _TIME.fullmatch(_simplify(text))
    if found is None or not (found["minute"] or found["half"]):
        return None
    hour = int(found["hour"])
    if found["half"]:
        if not 1 <= hour <= 12:
            return None
        hour = hour % 12 + (12 if found["half"] == "p" else 0)
    if may_be_range and found["sign"] == "-" and not (found["utc"] or found["second"]):
        raise Ambiguous(text, "type a single time, and write an offset as in 09:00 UTC-05:00")
    zone = "Z" if found["utc"] else ""
    if found["sign"]:
        zone = f"{found['sign']}{int(found['hours']):02}:{found['minutes'] or '00'}"
    return f"{hour:02}:{found['minute'] or '00'}{found['second'] or ':00'}{zone}"


def read_duration(text: str) -> str | None:
    if re.fullmatch(r"[+-]?\d+([.,:]\d+)?", text, re.ASCII):
        raise Ambiguous(text, "type a duration with units, such as 1h 30m or 90s")
    if _MONTHS_OR_YEARS.match(text):
        raise Ambiguous(text, "months and years vary in length, so type days, such as 30d")
    if re.match(r"[+-]?PT?\d", text):
        return text
    sign, rest = "-" * text.startswith("-"), _simplify(text).removeprefix("-")
    if found := _CLOCK.fullmatch(rest):
        if sign and found[1]:  # Python applies the sign only to the days, and pydantic to the whole
            return None
        amounts = [(amount or "0", unit) for amount, unit in zip(found.groups(), "dhms", strict=True)]
    else:
        amounts = [] if _AMOUNT.sub("", rest) else _AMOUNT.findall(rest)
    sizes = [_UNITS.get(unit, 0) for _, unit in amounts]
    if not sizes or not all(sizes) or len(set(sizes)) < len(sizes):
        return None
    total = round(sum(Fraction(amount) * _UNITS[unit] for amount, unit in amounts))
    days, microseconds = divmod(total, _UNITS["d"])
    seconds = f"{microseconds // 10**6}.{microseconds % 10**6:06}".rstrip("0").removesuffix(".")
    return f"{sign}P{days}DT{seconds}S"


def _simplify(text: str) -> str:
    return " ".join(text.lower().split())


def _split_date(text: str) -> tuple[str | None, str]:
    """Return the date at the start of `text` in ISO 8601 form, and the time that follows it."""
    matches = (re.fullmatch(pattern + _BEFORE_TIME, _simplify(text), re.ASCII) for pattern in _DATES)
    if (found := next(filter(None, matches), None)) is None:
        return None, ""
    parts = found.groupdict()
    year = parts["year"]
    if "first" in parts:
        month, day = sorted((int(parts["first"]), int(parts["second"])))
        if 0 < month < day <= 12:
            advice = f"type {year}-{month:02}-{day:02} or {year}-{day:02}-{month:02} (year, month, day)"
            raise Ambiguous(text, advice)
    elif parts["month"].isdigit():
        month, day = int(parts["month"]), int(parts["day"])
    else:
        numbers = (number for number, name in enumerate(_MONTHS.split(), 1) if name.startswith(parts["month"]))
        month, day = next(numbers, 0), int(parts["day"])
    return f"{year}-{month:02}-{day:02}", parts["time"] or ""
