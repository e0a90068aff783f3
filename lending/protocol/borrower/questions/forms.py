"""Presents a typed question as a form with text fields, and converts the filled-in form to a JSON value.

Front ends therefore need no knowledge of JSON Schema. An object with a few properties gets one field for each, and
any other type gets the single field `answer`.
"""

from __future__ import annotations

import re
from collections.abc import Container, Mapping, Sequence
from contextlib import suppress
from itertools import chain, repeat
from typing import NamedTuple

import msgspec

from lending.protocol.borrower.questions.typed_text import TextReader, kind_of
from lending.protocol.borrower.questions.typed_text import decode_json as decode_json
from lending.protocol.common.task_events import MAX_FIELDS, MAX_OPTIONS, Field, Option, escaped
from lending.protocol.schemas.validation import (
    Schema,
    TooComplex,
    Validator,
    listed_values,
    member,
    resolved,
    union_members,
)

ANSWER = "answer"

_NAME = re.compile(r"[A-Za-z0-9_.:-]{1,64}")
_ALL_VALUES: Mapping[str, list[object]] = {"boolean": [True, False], "null": [None]}


class InvalidAnswer(Exception):
    """An answer does not have the type that its question asks for."""


class _Choice(NamedTuple):
    value: object
    name: str  # of an enum's member


class Form:
    """The fields of one question."""

    def __init__(self, schema: bytes) -> None:
        self._root: Schema = msgspec.json.decode(schema)
        self._validator = Validator(self._root)
        self._reader = TextReader(self._root, has_decimals=b'"decimal"' in schema)
        top = self._resolved(self._root)
        properties = member(top, "properties", dict)
        self._is_object = 0 < len(properties) <= MAX_FIELDS and all(map(_NAME.fullmatch, properties))
        parts = properties if self._is_object else {ANSWER: top}
        self._parts = {name: self._resolved(part) for name, part in parts.items()}
        self._required = member(top, "required", list) if self._is_object else [ANSWER]

    @property
    def optional(self) -> list[str]:
        """The names of the fields that may be left empty."""
        return [name for name, part in self._parts.items() if name not in self._required or self._empty_values(part)]

    def fields(self) -> tuple[Field, ...]:
        return tuple(self._field(name, part) for name, part in self._parts.items())

    def checked(self, value: object) -> object:
        """Return `value` if it is a valid answer. Raises InvalidAnswer."""
        with suppress(TooComplex):
            if problem := self._validator.problem(value, self._root):
                raise InvalidAnswer(problem)
        return value

    def read(self, answers: Mapping[str, Sequence[str]], text: str | None) -> object:
        """Return the value of the answers by field, or of `text`, which is the whole answer. Raises InvalidAnswer."""
        if text is not None:
            if self._is_object and text.lstrip().startswith("{"):
                return self.checked(self._read_field("", [text], {"type": "object"}))
            if len(self._parts) > 1:
                raise self._fields_required()
            answers = {next(iter(self._parts)): [text]}
        if unknown := sorted(answers.keys() - self._parts.keys()):
            raise InvalidAnswer(f"there is no field {unknown[0]!r}; available fields: {', '.join(self._parts)}")
        values = {
            name: self._read_field(name if self._is_object else "", typed, self._parts[name])
            for name, typed in answers.items()
            if name in self._required or any(one.strip() for one in typed)
        }
        return self.checked(values if self._is_object else values.get(ANSWER))

    def read_approval(self, approved: bool) -> object:
        """Return the answer that `--approve` or `--reject` stands for. Raises InvalidAnswer."""
        if self._is_object:
            raise self._fields_required()
        return self.checked(approved)

    def _fields_required(self) -> InvalidAnswer:
        return InvalidAnswer(
            f"this question has the fields {', '.join(self._parts)}: answer each with --field NAME=ANSWER,"
            " or give a JSON object"
        )

    def _resolved(self, part: object) -> Schema:
        return resolved(part, self._root)

    def _members(self, part: object) -> list[Schema]:
        return union_members(self._resolved(part), self._root)

    def _list_in(self, part: Schema) -> Schema | None:
        """Return the list type that `part` allows, if there is one."""
        return next((one for one in self._members(part) if kind_of(one) == "array"), None)

    def _empty_values(self, part: Schema) -> list[object]:
        """Return what a required field can mean if it is left empty: None, or an empty list."""
        if any(kind_of(one) == "null" or None in listed_values(one) for one in self._members(part)):
            return [None]
        return [[]] if (array := self._list_in(part)) and not array.get("minItems") else []

    def _field(self, name: str, part: Schema) -> Field:
        choices, is_multiple = self._choices(part)
        text = member(part, "description", str) or member(part, "title", str) or name
        options = tuple(Option(label=label, description=choice.name) for label, choice in choices.items())
        return Field(name=name, text=text[:200] if self._is_object else "", options=options, multiple=is_multiple)

    def _choices(self, part: Schema) -> tuple[dict[str, _Choice], bool]:
        """Return a field's options by label, and whether several of them can be selected."""
        members = self._members(part)
        others = [one for one in members if kind_of(one) != "null"]
        if len(others) == 1 and kind_of(others[0]) == "array":
            items = _list_choices(self._members(others[0].get("items")))
            return items, bool(items)
        return _list_choices(members), False

    def _read_field(self, name: str, typed: Sequence[str], part: Schema) -> object:
        """Return the value of a field. An error begins with `name`, unless that is empty."""
        choices, is_multiple = self._choices(part)
        if typed and all(one in choices for one in typed) and (is_multiple or len(typed) == 1):
            return [choices[one].value for one in typed] if is_multiple else choices[typed[0]].value
        if not any(one.strip() for one in typed) and (empty := self._empty_values(part)):
            return empty[0]
        try:
            if len(typed) <= 1:
                return self._reader.read("".join(typed), part)
            if (array := self._list_in(part)) is not None:
                return self._reader.read_items(typed, array)
            if any(not one.keys() & {"type", "enum", "const", "format"} for one in self._members(part)):
                return list(typed)
            raise ValueError(f"expected one answer, got {len(typed)}")
        except ValueError as error:
            raise InvalidAnswer(f"{name}: {error}" if name else str(error)) from None
        except TooComplex:
            raise InvalidAnswer("the answer is too complex to convert from text: pass it as a JSON value") from None


def _list_choices(members: list[Schema]) -> dict[str, _Choice]:
    """Return all the values that a union allows, by label. Return none if there are too many to offer."""
    choices: list[_Choice] = []
    for one in members:
        values = _ALL_VALUES.get(kind_of(one)) or listed_values(one)
        if not values or len(choices) + len(values) > MAX_OPTIONS:
            return {}
        names = chain(member(one, "x-enum-varnames", list), repeat(""))
        choices += [
            _Choice(value, name if isinstance(name, str) else "") for value, name in zip(values, names, strict=False)
        ]
    taken = {_label(one.value) for one in choices if not isinstance(one.value, str)}
    return {escaped(_label(one.value, taken)): one for one in choices}


def _label(value: object, taken: Container[str] = ()) -> str:
    """Return an option's label. A string is quoted if it is blank, or could be mistaken for another option."""
    if isinstance(value, bool):
        return "Yes" if value else "No"
    is_plain = isinstance(value, str) and value.strip() and value not in taken
    return str(value) if is_plain else msgspec.json.encode(value).decode()
