"""Presents a typed question as a form of any size, and converts the filled-in form to the answer.

The answer contains what the form shows: a default is the field's initial content, and is not applied to a field that
the user has emptied. Nested objects are flattened, and anything more complex is entered as JSON.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, TypedDict

import msgspec

from lending.protocol.borrower.questions.forms import ANSWER, Form, InvalidAnswer
from lending.protocol.borrower.questions.typed_text import decode_json, kind_of
from lending.protocol.schemas.validation import (
    Schema,
    TooComplex,
    Validator,
    listed_values,
    member,
    resolved,
    union_members,
)
from zenmesh.errors import UsageError

MAX_FIELDS = 100  # a larger answer is entered as JSON
MAX_DEPTH = 4  # of flattened objects
MAX_TEMPLATE = 500  # values in a JSON template

_ABSENT: Any = object()
_EXAMPLES = {"integer": 0, "number": 0, "decimal": "0", "boolean": False, "null": None, "date": "YYYY-MM-DD"}


class FillForm(msgspec.Struct, forbid_unknown_fields=True):
    """Return the web UI's form for a question, and convert its entries to a `value` for `task/answer`."""

    schema: dict[str, Any]
    """The question's `schema`."""
    entries: list[list[str]] | None = None
    """The text or the selected options of each field. If null, only the fields are returned."""


class FormField(TypedDict):
    """One field of a form."""

    label: str
    """The field's title, after those of the objects that contain it. Empty if the answer is a single value."""
    hint: str
    """The field's description, what to enter, and what an empty field means."""
    options: list[dict[str, str]]
    """The `label` and `description` of each value to choose from. Empty for a text field."""
    multiple: bool
    """Whether several options can be selected."""
    initial: list[str]
    """The entry that stands for the field's default."""
    template: str | None
    """An outline of the value, if it must be entered as JSON."""
    problem: str | None
    """Why the entry is invalid."""


class FilledForm(TypedDict):
    """A question's form."""

    fields: list[FormField]
    """The fields, in the order of `entries`."""
    value: str | None
    """The answer as JSON text; null unless every entry is valid."""


class _Field:
    """The value at `path` in the answer."""

    def __init__(
        self, root: Schema, part: Schema, path: tuple[str, ...], label: str, default: object, is_required: bool
    ) -> None:
        self.path = path
        self._root, self._part, self._label, self._default = root, part, label, default
        self._members = union_members(part, root)
        alone = {"properties": {ANSWER: part}, "required": [ANSWER], "$defs": member(root, "$defs", dict)}
        self._form = Form(msgspec.json.encode(alone))
        (self._shown,) = self._form.fields()
        self._initial = self._spell_default()
        # Emptying a field must not restore a default that the form has shown.
        self._may_omit = not is_required and default is _ABSENT
        self._empty = _ABSENT
        if self._form.optional or (isinstance(default, str) and not self._shown.options):
            with suppress(InvalidAnswer):
                self._empty = self._convert([""])

    def _convert(self, entry: list[str]) -> Any:
        answer: Any = self._form.read({ANSWER: entry}, None)
        return answer[ANSWER]

    def _spell_default(self) -> list[str]:
        default, labels = self._default, []
        if not self._shown.options:
            is_blank = default is _ABSENT or default is None or default == []
            return [] if is_blank else [default if isinstance(default, str) else _json(default)]
        wanted = [[one] for one in default] if self._shown.multiple and isinstance(default, list) else [default]
        for option in self._shown.options:
            with suppress(InvalidAnswer):
                if _json(self._convert([option.label])) in [_json(one) for one in wanted if one is not _ABSENT]:
                    labels.append(option.label)
        return labels

    def read(self, entry: list[str]) -> object:
        """Return the entry's value, or `_ABSENT` to omit the field. Raises InvalidAnswer."""
        if any(entry) and entry == self._initial:
            return self._default
        if any(text.strip() for text in entry):
            return self._convert(entry)
        if self._empty is _ABSENT and not self._may_omit:
            raise InvalidAnswer("this field is required")
        return self._empty

    def describe(self) -> FormField:
        budget = iter(range(MAX_TEMPLATE))
        outline = _outline(self._part, self._root, budget, 0)
        is_json = "{" in _json(outline)
        hints = [member(self._part, "description", str)]
        if is_json:
            hints.append("Enter JSON.")
        elif not self._shown.options and any(kind_of(one) not in ("null", "text") for one in self._members):
            expected = (self._expectation(one) for one in self._members[:3] if kind_of(one) != "null")
            hints.append(f"Enter {', or '.join(dict.fromkeys(expected))}.")
        if self._empty is not _ABSENT:
            hints.append(f"If empty: {_json(self._empty)}" if self._empty != "" else "Optional.")
        elif self._may_omit:
            hints.append("If empty, the agent chooses the value.")
        return {
            "label": self._label,
            "hint": " ".join(filter(None, hints)),
            "options": [{"label": one.label, "description": one.description} for one in self._shown.options],
            "multiple": self._shown.multiple,
            "initial": self._initial,
            "template": msgspec.json.format(_json(outline)) if is_json else None,
            "problem": None,
        }

    def _expectation(self, part: Schema) -> str:
        if values := listed_values(part):  # too many to offer as options
            return f"one of {', '.join(map(_json, values))}"
        if kind_of(part) == "array":
            if values := listed_values(items := resolved(part.get("items"), self._root)):
                return f"a list, such as {_json(values[:2])}, in which each item is {self._expectation(items)}"
            return "a list, such as " + ("[1, 2]" if kind_of(items) in ("integer", "number") else '["a", "b"]')
        with suppress(TooComplex):
            return Validator(self._root).expectation(part).removeprefix("expected ")
        return "a value"


def fill(body: bytes) -> FilledForm:
    """Handle a `question/form` request. Raises UsageError if `body` is invalid."""
    try:
        request = msgspec.convert(decode_json(body), FillForm)
    except (ValueError, msgspec.MsgspecError) as error:
        raise UsageError(f"invalid request: {error}") from None
    root = request.schema
    top = resolved(root, root)
    fields = list(islice(_flatten(root, top, (), "", _ABSENT, is_required=True), MAX_FIELDS + 1))
    if len(fields) > MAX_FIELDS:
        fields = [_Field(root, top, (), "", _ABSENT, is_required=True)]
    rows = [one.describe() for one in fields]
    if request.entries is None:
        return {"fields": rows, "value": None}
    if len(request.entries) != len(fields):
        raise UsageError(f"the form has {len(fields)} fields: got {len(request.entries)} entries")
    answer: dict[str, Any] = {}
    for one, row, entry in zip(fields, rows, request.entries, strict=True):
        place, (*parents, name) = answer, (ANSWER, *one.path)
        for parent in parents:
            place = place.setdefault(parent, {})
        try:
            if (value := one.read(entry)) is not _ABSENT:
                place[name] = value
        except InvalidAnswer as error:
            row["problem"] = str(error).removeprefix(f"{ANSWER}: ").removeprefix(f"{ANSWER}.")
    return {"fields": rows, "value": None if any(row["problem"] for row in rows) else _json(answer[ANSWER])}


def _flatten(
    root: Schema, part: Schema, path: tuple[str, ...], label: str, default: object, *, is_required: bool
) -> Iterator[_Field]:
    properties = member(part, "properties", dict)
    if not properties or len(path) >= MAX_DEPTH or default is None or member(part, "type", list):
        yield _Field(root, part, path, label, default, is_required)
        return
    for name, raw in properties.items():
        inner = resolved(raw, root)
        # The title of a definition is the name of its class.
        title = (isinstance(raw, dict) and member(raw, "title", str)) or name.replace("_", " ").capitalize()
        own = inner.get("default", _ABSENT)
        yield from _flatten(
            root,
            inner,
            (*path, name),
            f"{label} / {title}" if label else title,
            default.get(name, own) if isinstance(default, dict) else own,
            is_required=name in member(part, "required", list),
        )


def _outline(part: object, root: Schema, budget: Iterator[int], depth: int) -> object:
    """Return a value that shows the structure of `part`. Each value uses one item of `budget`."""
    schema = resolved(part, root)
    if next(budget, None) is None or depth > MAX_DEPTH + 2:
        return None
    if depth and "default" in schema:
        return schema["default"]
    one = min(union_members(schema, root), key=lambda one: kind_of(one) == "null")
    if properties := member(one, "properties", dict):
        return {name: _outline(inner, root, budget, depth + 1) for name, inner in properties.items()}
    if (kind := kind_of(one)) == "array":
        items = member(one, "prefixItems", list) or [one.get("items")]
        return [_outline(item, root, budget, depth + 1) for item in items]
    return listed_values(one)[0] if kind == "choice" else {} if kind == "object" else _EXAMPLES.get(kind, "")


def _json(value: object) -> str:
    return msgspec.json.encode(value).decode()
