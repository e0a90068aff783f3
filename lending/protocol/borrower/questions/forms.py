"""Presents a typed question as a form with text fields, and converts the filled-in form to a JSON value.

Front ends therefore need no knowledge of JSON Schema. An object with a few properties gets one field for each, and
any other type gets the single field `answer`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress

import msgspec

from lending.protocol.borrower.questions.schemas import Schema, Validator, alternatives, member, resolved
from lending.protocol.task_events import MAX_FIELDS, MAX_OPTIONS, Field, Option
from zenmesh.common.nesting import check_value_depth

ANSWER = "answer"

_NAME = re.compile(r"[A-Za-z0-9_.:-]{1,64}")
_WORDS = {"yes": True, "y": True, "true": True, "no": False, "n": False, "false": False}


class InvalidAnswer(Exception):
    """An answer does not have the type that its question asks for."""


def decode_json(text: str | bytes) -> object:
    """Decode untrusted JSON. Raises ValueError."""
    try:
        value = msgspec.json.decode(text)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(str(error)) from None
    check_value_depth(value)
    return value


class Form:
    """The fields of one question."""

    def __init__(self, schema: bytes) -> None:
        self._root: Schema = msgspec.json.decode(schema)
        self._validator = Validator(self._root)
        top = self._resolved(self._root)
        properties = member(top, "properties", dict)
        self._is_object = 0 < len(properties) <= MAX_FIELDS and all(map(_NAME.fullmatch, properties))
        parts = properties if self._is_object else {ANSWER: top}
        self._parts = {name: self._resolved(part) for name, part in parts.items()}
        self._required = member(top, "required", list) if self._is_object else [ANSWER]

    @property
    def optional(self) -> list[str]:
        """The names of the fields that may be left empty."""
        return [name for name in self._parts if name not in self._required]

    def fields(self) -> tuple[Field, ...]:
        return tuple(self._field(name, part) for name, part in self._parts.items())

    def checked(self, value: object) -> object:
        """Return `value` if it is a valid answer. Raises InvalidAnswer."""
        if problem := self._validator.problem(value, self._root):
            raise InvalidAnswer(problem)
        return value

    def read(self, answers: Mapping[str, Sequence[str]], text: str | None) -> object:
        """Return the value of the answers by field, or of `text`, which is the whole answer. Raises InvalidAnswer."""
        if text is not None:
            only = next(iter(self._parts))
            if not self._is_object or text.lstrip().startswith("{"):
                return self.checked(self._parse(text, self._resolved(self._root)))
            if len(self._parts) > 1:
                raise self._fields_required()
            answers = {only: [text]}
        if unknown := sorted(answers.keys() - self._parts.keys()):
            raise InvalidAnswer(f"there is no field {unknown[0]!r}; available fields: {', '.join(self._parts)}")
        values = {
            name: self._read_field(name, typed)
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

    def _field(self, name: str, part: Schema) -> Field:
        items = self._choices(self._resolved(part.get("items")))
        labels = map(_label, items or self._choices(part))
        text = member(part, "description", str) or member(part, "title", str) or name
        return Field(
            name=name,
            text=text[:200] if self._is_object else "",
            options=tuple(Option(label=label) for label in labels),
            multiple=bool(items),
        )

    def _choices(self, part: Schema) -> list[object]:
        """Return all the values that `part` allows, or an empty list if there are too many to offer."""
        choices: list[object] = []
        for one in map(self._resolved, alternatives(part)[: MAX_OPTIONS + 1] or [part]):
            if one.get("type") == "boolean" and "const" not in one:
                choices += [True, False]
            elif one.get("type") == "null":
                choices.append(None)
            elif "const" in one or "enum" in one:
                choices += [one["const"]] if "const" in one else member(one, "enum", list)
            else:
                return []
        return choices if len(choices) <= MAX_OPTIONS else []

    def _read_field(self, name: str, typed: Sequence[str]) -> object:
        part = self._parts[name]
        if len(typed) == 1:
            return self._parse(typed[0], part)
        return [self._parse(one, self._resolved(part.get("items"))) for one in typed]

    def _parse(self, text: str, part: Schema) -> object:
        """Return the first reading of `text` that matches `part`. If none does, return the most likely one."""
        readings: list[object] = [text]
        with suppress(ValueError):
            readings.append(decode_json(text))
        likely = readings[-1]
        if (word := text.strip().lower()) in _WORDS:
            readings.append(_WORDS[word])
        if part.get("type") == "array" and not isinstance(likely, list):
            item = self._resolved(part.get("items"))
            likely = [next((one for one in readings if not self._validator.problem(one, item)), likely)]
        elif part.get("type") == "string":
            likely = text
        return next((one for one in readings if not self._validator.problem(one, part)), likely)


def _label(value: object) -> str:
    if isinstance(value, bool):
        return "Yes" if value else "No"
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()
