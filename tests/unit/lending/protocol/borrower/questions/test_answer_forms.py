"""The borrower converts typed text to an answer, and checks it against the question's JSON Schema."""

from __future__ import annotations

import datetime
import decimal
import json
import uuid
from typing import Annotated, Literal

import pydantic
import pytest

from lending.protocol.borrower.questions.forms import Form, InvalidAnswer
from zenmesh.agent.conversion.typed_json import json_schema


class Line(pydantic.BaseModel, extra="forbid"):
    sku: Annotated[str, pydantic.Field(pattern=r"^[A-Z]\d+$")]
    count: Annotated[int, pydantic.Field(gt=0, le=5)] = 1


class Decision(pydantic.BaseModel):
    approve: bool
    amount: decimal.Decimal = pydantic.Field(gt=0, description="In dollars")
    reasons: list[Literal["late", "damaged"]] = []
    note: str | None = None


TYPES = [
    *(bool, int, float, str, int | None, Literal["a", 2], list[int], tuple[int, str], dict[str, bool], list[Line]),
    *(Line, Decision, datetime.date, uuid.UUID, Annotated[str, pydantic.Field(min_length=2, max_length=3)]),
    Annotated[float, pydantic.Field(multiple_of=0.5)],
]
VALUES = [
    *(None, True, 0, 1, 1.5, 1.25, "", "a", "abc", "2027-02-03", "2027-02-30", str(uuid.UUID(int=7))),
    *([], [1, "a"], ["a", 1], [1, 2], {}, {"x": True}, {"x": 1}, {"sku": "A1"}, {"sku": "a1"}, [{"sku": "A1"}]),
    *({"sku": "A1", "count": 0}, {"sku": "A1", "count": 5}, [{"sku": "A1", "count": 6}], {"sku": "A1", "x": 1}),
    *({"approve": True, "amount": "1.50"}, {"approve": True, "amount": "much"}, {"approve": True}),
    {"approve": True, "amount": "-1"},
    {"approve": False, "amount": 3, "reasons": ["lost"]},
]


def form_of(kind: object) -> Form:
    return Form(json.dumps(json_schema(kind, mark_decimals=True)).encode())


def accepts(check, *arguments, **options) -> bool:
    try:
        check(*arguments, **options)
    except (InvalidAnswer, pydantic.ValidationError):
        return False
    return True


@pytest.mark.parametrize("kind", TYPES, ids=str)
def test_the_borrower_accepts_the_same_values_as_pydantic(kind) -> None:
    adapter = pydantic.TypeAdapter(kind)
    expected = [value for value in VALUES if accepts(adapter.validate_json, json.dumps(value), strict=True)]
    assert expected
    assert [value for value in VALUES if accepts(form_of(kind).checked, value)] == expected


@pytest.mark.parametrize(
    ("kind", "text", "value"),
    [
        (bool, "Yes", True),
        (bool, " n", False),
        (str, "yes", "yes"),
        (str, "12", "12"),
        (int, "12", 12),
        (int | None, "null", None),
        (list[int], "[1, 2]", [1, 2]),
        (list[str], "one", ["one"]),
        (Line, '{"sku": "B2"}', {"sku": "B2"}),
    ],
)
def test_text_is_converted_to_the_type_of_the_answer(kind, text: str, value) -> None:
    assert json.dumps(form_of(kind).read({}, text)) == json.dumps(value)


def test_a_model_is_shown_as_a_form_and_read_by_field() -> None:
    form = form_of(Decision)
    shown = [(one.name, one.text, [option.label for option in one.options], one.multiple) for one in form.fields()]
    assert shown == [
        ("approve", "Approve", ["Yes", "No"], False),
        ("amount", "In dollars", [], False),
        ("reasons", "Reasons", ["late", "damaged"], True),
        ("note", "Note", [], False),
    ]
    assert form.optional == ["reasons", "note"]
    answers = {"approve": ["Yes"], "amount": ["12.50"], "reasons": ["late"], "note": [""]}
    assert form.read(answers, None) == {"approve": True, "amount": "12.50", "reasons": ["late"]}
    with pytest.raises(InvalidAnswer, match=r"the fields approve, amount, reasons, note: .* --field"):
        form.read({}, "yes")


def test_approval_answers_a_boolean_question_and_names_the_fields_of_a_form() -> None:
    assert form_of(bool).read_approval(False) is False
    with pytest.raises(InvalidAnswer, match=r"the fields approve, amount, reasons, note: .* --field"):
        form_of(Decision).read_approval(True)


@pytest.mark.parametrize(
    ("answers", "problem"),
    [
        ({"sku": ["A1"], "count": ["9"]}, "count: expected at most 5"),
        ({"count": ["2"]}, "sku is required"),
        ({"size": ["2"]}, "no field 'size'"),
    ],
)
def test_an_invalid_answer_names_the_field(answers, problem: str) -> None:
    with pytest.raises(InvalidAnswer, match=problem):
        form_of(Line).read(answers, None)


def test_a_backtracking_pattern_does_not_stall_the_node() -> None:
    with pytest.raises(InvalidAnswer):
        Form(b'{"type": "string", "pattern": "^(a+)+$"}').checked("a" * 100 + "b")


@pytest.mark.parametrize(
    "schema",
    [
        {"$ref": "#/$defs/a", "$defs": {"a": {"allOf": [{"$ref": "#/$defs/a"}] * 9}}},
        {"$ref": "#/$defs/0", "$defs": {str(n): {"allOf": [{"$ref": f"#/$defs/{n + 1}"}] * 9} for n in range(60)}},
        {"$ref": "file:schema.json"},
        {"type": [{}], "enum": 3, "properties": [], "anyOf": {}, "pattern": "(", "minLength": "x", "items": 4},
    ],
)
def test_a_schema_that_cannot_be_checked_leaves_the_check_to_the_agent(schema) -> None:
    form = Form(json.dumps(schema).encode())
    assert ([field.name for field in form.fields()], form.read({}, "text")) == (["answer"], "text")
