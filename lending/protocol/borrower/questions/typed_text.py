"""Converts the text that a person has typed to the JSON value that a part of a schema asks for.

In a union, the text is tried as each of the specific types first, and is taken literally only if none of them fits.
For example, `no` is False for `bool | str`. A string such as "no" would count as an approval in `if answer:`.
If one of those types recognizes the text but refuses it, the text is taken literally only in double quotes.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from fractions import Fraction

import msgspec

from lending.protocol.borrower.questions import spellings
from lending.protocol.borrower.questions.spellings import Ambiguous
from lending.protocol.schemas.validation import (
    MAX_WORK,
    TIMESTAMP,
    Schema,
    TooComplex,
    Validator,
    join_problems,
    listed_values,
    member,
    resolved,
    union_members,
)
from zenmesh.common.nesting import check_value_depth

MAX_ITEMS = 200  # in a list that is separated by commas; a longer one needs JSON

_NOTHING = object()  # the text is not a value of the type
_BOOLEANS = {"yes": True, "y": True, "true": True, "no": False, "n": False, "false": False}
_FORMATS: Mapping[str, Callable[[str], str | None]] = {
    "date": spellings.read_date,
    "date-time": spellings.read_datetime,
    "time": spellings.read_time,
    "duration": spellings.read_duration,
    "uuid": str,
}
_ORDER = ("choice", "boolean", "integer", "number", "decimal", *_FORMATS, "object", "array", "text")
_NUMBERS = {"integer", "number", "decimal"}
_DATES = {"date", "date-time"}
_JSON_NUMBER = re.compile(r"-?(0|[1-9]\d*)(\.\d+)?", re.ASCII)


def decode_json(text: str | bytes, read_float: Callable[[str], float] | None = None) -> object:
    """Decode untrusted JSON. Raises ValueError."""
    try:
        value = msgspec.json.Decoder(float_hook=read_float).decode(text)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(str(error)) from None
    check_value_depth(value)
    return value


def kind_of(part: Schema) -> str:
    """Return how to read a member of a union: "null", or an entry of `_ORDER`."""
    if listed_values(part):
        return "choice"
    format_ = member(part, "format", str).rstrip("12345678")  # pydantic appends a UUID's version
    if (type_ := member(part, "type", str)) in ("null", "boolean", "integer", "number", "object", "array"):
        return str(type_)
    return format_ if format_ == "decimal" or format_ in _FORMATS else "text"


class TextReader:
    """Reads text for the parts of one schema. Its methods raise ValueError and `TooComplex`."""

    def __init__(self, root: Schema, *, has_decimals: bool) -> None:
        self._root = root
        self._validator = Validator(root)
        self._work = 0
        self._has_decimals = has_decimals

    def read(self, text: str, part: object, *, is_item: bool = False) -> object:
        """Return the value that `text` stands for. The error's message says what to type instead."""
        members = self._members(part)
        kinds = [kind_of(one) for one in members]
        if "text" in kinds and set(kinds) - {"text", "null"} and (quoted := _unquote(text)) is not None:
            if not self._stays_text(quoted, members):
                raise ValueError(f"{quoted[:40]!r} cannot be passed as text: remove the quotes, or add a word")
            return quoted
        if _DATES & set(kinds) and _NUMBERS & set(kinds):
            self._check_compact_date(text.strip())
        problems: list[str] = []
        refusal = ""  # from a member that has recognized the text
        order = (*_ORDER, "null") if "text" in kinds else (_ORDER[0], "null", *_ORDER[1:])  # "null" may be a word
        for one in sorted(members, key=lambda one: order.index(kind_of(one))):
            if refusal and kind_of(one) == "text":
                how = "put it in double quotes" if self._stays_text(text, members) else "add a word"
                raise ValueError(f"{refusal}. If you mean it as text, {how}")
            try:
                value = self._read_member(text, one, kinds, is_item)
            except ValueError as error:
                problems.append(str(error))
                refusal = refusal or ("" if kind_of(one) in ("object", "array", "text") else str(error))
                continue
            if value is _NOTHING:
                continue
            if not (problem := self._problem(value, one)):
                return value
            problems.append(problem)
            refusal = refusal or ("" if kind_of(one) in ("uuid", "text") else problem)
        if problems:
            raise ValueError(problems[0])
        with suppress(ValueError):  # for example, a string in quotes
            if isinstance(value := self._decode(text), str) and not self._problem(value, part):
                return self.read(value, part, is_item=is_item)
        raise ValueError(join_problems([self._validator.expectation(one) for one in members]))

    def read_items(self, texts: Sequence[str], array: Schema) -> list[object]:
        """Return the list whose items are `texts`."""
        first = member(array, "prefixItems", list)
        return [
            self.read(text, first[index] if index < len(first) else array.get("items"), is_item=True)
            for index, text in enumerate(texts)
        ]

    def _members(self, part: object) -> list[Schema]:
        members = union_members(resolved(part, self._root), self._root)
        self._work += sum(1 + len(one) + len(listed_values(one)) // 8 for one in members)
        if self._work > MAX_WORK:
            raise TooComplex
        return members

    def _problem(self, value: object, part: object) -> str:
        with suppress(TooComplex):
            return self._validator.problem(value, part)
        return ""

    def _stays_text(self, text: str, members: list[Schema]) -> bool:
        """Return True if the worker would receive `text` as a string. pydantic prefers the earliest member."""
        for one in members:
            if kind_of(one) in _DATES and TIMESTAMP.fullmatch(text):
                return False
            if kind_of(one) in ("text", "decimal", *_FORMATS) and not self._problem(text, one):
                return kind_of(one) == "text"
        return False

    def _read_member(self, text: str, part: Schema, kinds: list[str], is_item: bool) -> object:
        kind, word, may_be_text = kind_of(part), text.strip(), "text" in kinds
        if kind == "text":
            if TIMESTAMP.fullmatch(text) and _DATES & set(kinds[: kinds.index(kind)]):
                raise Ambiguous(text, "type a date such as 2027-01-31, or add a word")
            if "type" not in part and self._problem(text, part):  # for example, its type is in `allOf`
                with suppress(ValueError):
                    return _BOOLEANS[word.lower()] if word.lower() in _BOOLEANS else self._decode(word)
            return text
        if kind == "choice":
            return _read_choice(text, part, may_be_text)
        if kind in ("object", "array") and word.startswith("{" if kind == "object" else "["):
            try:
                return self._decode(word)
            except ValueError as error:
                raise ValueError(f"invalid JSON: {error}") from None
        if kind == "array" and not (may_be_text or is_item):
            return self._read_list(text, part)
        if len(word) > spellings.MAX_LENGTH:
            return _NOTHING
        if kind == "null":
            return None if word.lower() in ("null", "none") else _NOTHING
        if kind == "boolean":
            return _BOOLEANS.get(word.lower(), _NOTHING)
        if kind in _NUMBERS:
            return self._read_numeric(word, kind, kinds)
        return self._read_format(word, part, kinds) if kind in _FORMATS else _NOTHING

    def _read_numeric(self, word: str, kind: str, kinds: list[str]) -> object:
        # pydantic would give a decimal in the form of a string to such a member.
        is_string_taken = _DATES & set(kinds) or "text" in kinds[: kinds.index(kind)]
        value = _read_number(word, "exact" if kind == "decimal" and is_string_taken else kind)
        if value is not _NOTHING and "text" in kinds and not _JSON_NUMBER.fullmatch(word):
            raise Ambiguous(word, f"type {Decimal(str(value)):f} for the number")  # 007 or +4930123 may be text
        return value

    def _check_compact_date(self, word: str) -> None:
        """Raise Ambiguous if a number is also a date."""
        day = spellings.read_date(word) if len(word) == len("YYYYMMDD") and word.isdigit() else None
        if day and not self._problem(day, {"type": "string", "format": "date"}):
            raise Ambiguous(word, f"type {day} for the date, or {word}.0 for the number")

    def _read_format(self, word: str, part: Schema, kinds: list[str]) -> object:
        kind = kind_of(part)
        value = _FORMATS[kind](word)
        if value and "text" in kinds[: kinds.index(kind)] and not self._problem(value, part):
            raise Ambiguous(word, f"the question's type lists text first, so it cannot be read as a {kind}")
        if value and kind == "time" and "duration" in kinds[: kinds.index(kind)]:
            raise Ambiguous(word, "it would be read as a duration, so type one with units, such as 1h 30m")
        if value and kind == "date-time" and "text" in kinds and "T" not in value:
            return f"{value}T00:00:00"  # pydantic would take a bare date as text
        if kind != "duration" and not self._validator.problem(word, part):
            return word  # it is already in ISO form, and a custom validator may expect it unchanged
        return _NOTHING if value is None else value

    def _read_list(self, text: str, array: Schema) -> list[object]:
        """Read a single item, or several that are separated by commas."""
        items = [one for part in member(array, "prefixItems", list)[:MAX_ITEMS] for one in self._members(part)]
        items = items or self._members(array.get("items"))
        kinds = {kind_of(one) for one in items}
        if kinds & _NUMBERS:
            _check_separators(text, is_integer=kinds & _NUMBERS == {"integer"})
        if kinds & {"text", "duration"} and "," in text:  # "1 day, 2 hours" may be one item
            raise ValueError('a comma is ambiguous here: type a JSON list, such as ["a", "b"] or ["a, b"]')
        if "," not in text:
            return self.read_items([text], array)
        with suppress(ValueError):  # for example, Jan 3, 2027
            return self.read_items([text], array)
        if text.count(",") >= MAX_ITEMS:
            raise ValueError(f"type a list of more than {MAX_ITEMS} items as JSON")
        return self.read_items([one.strip() for one in text.split(",")], array)

    def _decode(self, text: str) -> object:
        return decode_json(text, _exact_float if self._has_decimals else None)


def _unquote(text: str) -> str | None:
    """Return the value of `text` if it is a JSON string."""
    with suppress(ValueError):
        if text.lstrip().startswith('"'):
            return str(decode_json(text))
    return None


def _read_choice(text: str, part: Schema, may_be_text: bool) -> object:
    """Return the listed value that `text` spells. Unless it may be free text, case and spacing do not matter."""
    values, word = listed_values(part), text.strip().casefold()
    if text in values:
        return text
    readings: list[object] = [_BOOLEANS[word]] if word in _BOOLEANS else []
    with suppress(ValueError):
        readings.append(decode_json(text))
    found = [one for one in values if any(_is_same(one, reading) for reading in readings)]
    if not (found or may_be_text):
        names = zip(values, member(part, "x-enum-varnames", list), strict=False)
        spelled = [*((one, "none" if one is None else one) for one in values), *names]
        found = [one for one, name in spelled if isinstance(name, str) and name.strip().casefold() == word]
    elif found and type(found[0]) is int and len(word) <= spellings.MAX_LENGTH:
        spellings.read_number(word, is_integer=True)  # refuses 1.000
    return found[0] if found and all(_is_same(one, found[0]) for one in found) else _NOTHING


def _is_same(one: object, other: object) -> bool:
    return one == other and isinstance(one, bool) == isinstance(other, bool)


def _read_number(word: str, kind: str) -> object:
    if (digits := spellings.read_number(word, is_integer=kind == "integer")) is None:
        return _NOTHING
    exact = Fraction(digits)
    if kind == "decimal":
        return digits  # a JSON number would be rounded to a float
    if kind == "integer":
        return int(exact) if exact.denominator == 1 else _NOTHING
    if math.isinf(value := float(digits)) or (exact and not value):
        raise ValueError("the number is out of range")
    if kind == "exact":
        return _exact_float(digits)
    return int(exact) if digits.lstrip("-").isdigit() else value


def _exact_float(digits: str) -> float:
    """Convert a number that may be meant for a `Decimal`. Raises ValueError if that would change it."""
    is_short = len(digits) <= spellings.MAX_LENGTH and spellings.read_number(digits) is not None
    if not is_short or math.isinf(value := float(digits)) or Fraction(repr(value)) != Fraction(digits):
        raise ValueError(f"{digits[:40]} would be rounded: use fewer digits, or put it in quotes")
    return value


def _check_separators(text: str, *, is_integer: bool) -> None:
    """Raise Ambiguous if a comma or a space in a list of numbers could also be part of a number."""
    for part in re.split(r",\s", text.strip()):
        has_group = re.search(r"\d[,\s]\d{3}(?!\d)", part)
        has_decimal_comma = re.search(r"\d,\d", part) and not re.fullmatch(r"([^,.]*\.[^,.]*,)+[^,]*", part)
        if has_group or (has_decimal_comma and not is_integer):
            several = ", ".join(re.split(r"[,\s]+", part))[:60]
            one = re.sub(r"[,\s](?=\d{3}(?!\d))", "", part).replace(",", ".")[:60]
            other = f", or type {one} for one number" if _JSON_NUMBER.fullmatch(one) else ""
            raise Ambiguous(part[:40], f"separate numbers with a comma and a space, as in {several}{other}")
        if re.search(r"\d,\d", part) and part != text.strip():  # the two kinds of comma may differ in meaning
            raise Ambiguous(part[:40], "put a space after each comma")
