"""The web UI's form for a question stores what it shows."""

import json
from datetime import date
from typing import Literal

import pytest
from pydantic import BaseModel, Field, TypeAdapter, create_model

from frontends.web import app
from frontends.web.forms import fill
from zenmesh import UsageError


def form(kind, entries=None):
    return fill(json.dumps({"schema": TypeAdapter(kind).json_schema(), "entries": entries}).encode())


class Place(BaseModel):
    city: str = "Oslo"


class Tree(BaseModel):
    children: list["Tree"]
    parent: "Tree | None" = None


@pytest.mark.parametrize(
    ("kind", "default", "shown", "emptied"),
    [
        (bool, True, ["Yes"], "this field is required"),
        (int, 5, ["5"], "this field is required"),
        (date, date(2027, 2, 1), ["2027-02-01"], "this field is required"),
        (str, "a\nb", ["a\nb"], ""),
        (str, " ", [" "], ""),
        (str | None, "a", ["a"], None),
        (int | str, "7", ["7"], ""),
        (list[str], ["a"], ['["a"]'], []),
        (list[Literal["a", "b"]], ["b"], ["b"], []),
        (Literal[1, True, "x"], 1, ["1"], "this field is required"),
        (Place | None, None, [], None),
    ],
)
def test_a_default_is_shown_and_is_not_applied_to_an_emptied_field(kind, default, shown, emptied):
    model = create_model("Answer", field=(kind, default))
    assert form(model)["fields"][0]["initial"] == shown
    assert model.model_validate_json(form(model, [shown])["value"]).field == default
    filled = form(model, [[]])
    assert (filled["fields"][0]["problem"] or json.loads(filled["value"])["field"]) == emptied


def test_a_hint_names_every_alternative():
    choice = Literal[tuple(f"c{n}" for n in range(30))]
    for kind in (choice, list[choice]):
        assert all(f'"c{n}"' in form(kind)["fields"][0]["hint"] for n in range(30))
    assert form(choice, [["other"]])["fields"][0]["problem"].endswith('"c19", or 10 more')
    assert form(int | str)["fields"][0]["hint"] == "Enter an integer, or text."


def test_generated_defaults_and_the_defaults_of_a_nested_object():
    class Answer(BaseModel):
        tags: list[str] = Field(default_factory=lambda: ["hidden"])
        reference: str = Field(default_factory=lambda: "generated")
        place: Place = Place(city="Rome")

    _, reference, city = form(Answer)["fields"]
    assert ("the agent chooses" in reference["hint"], city["label"], city["initial"]) == (
        True,
        "Place / City",
        ["Rome"],
    )
    assert json.loads(form(Answer, [[], [], ["Rome"]])["value"]) == {"tags": [], "place": {"city": "Rome"}}


@pytest.mark.parametrize(
    ("kind", "entries", "value"),
    [
        (bool, [["No"]], False),
        (int | None, [[]], None),
        (dict[str, int], [['{"a": 1}']], {"a": 1}),
        (list[Place], [['[{"city": "Rome"}]']], [{"city": "Rome"}]),
        (Tree, [["[]"], []], {"children": [], "parent": None}),
        (create_model("Huge", **{f"f{n}": (int, n) for n in range(101)}), [['{"f0": 9}']], {"f0": 9}),
    ],
)
def test_any_type_can_be_answered(kind, entries, value):
    assert json.loads(form(kind, entries)["value"]) == value


@pytest.mark.parametrize("body", [b"", b"[]", b'{"schema": 1}', b'{"schema": {}, "entries": []}'])
def test_an_invalid_request_is_refused(body):
    with pytest.raises(UsageError):
        fill(body)


def test_an_endless_schema_gives_a_bounded_form():
    node = {"properties": {str(n): {"$ref": "#/$defs/N"} for n in range(50)}}
    (field,) = fill(json.dumps({"schema": {**node, "$defs": {"N": node}}}).encode())["fields"]
    assert len(field["template"]) < 100_000


def test_restricting_a_new_task_leaves_its_input_as_typed(monkeypatch):
    monkeypatch.setattr(app, "session_of", lambda _: None)
    monkeypatch.setattr(app, "restricted_request", lambda _, fields: {**fields, "max_usd": 1})
    assert (
        app._restricted(None, b'{"input":0.12345678901234567890}') == b'{"input":0.12345678901234567890,"max_usd":1}'
    )
