"""Typed values are converted to and from JSON data."""

import subprocess
import sys
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Annotated, Literal, TypedDict
from uuid import UUID

import jsonschema
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, Field, RootModel, SecretStr, create_model

from zenmesh.agent.conversion.round_trip import Use, encode
from zenmesh.agent.conversion.typed_json import from_json, json_schema, to_json
from zenmesh.agent.values import InvalidValue


class Color(Enum):
    RED = "red"


@dataclass
class Line:
    amount: Decimal
    day: date


class Order(BaseModel):
    order_id: int = Field(alias="orderId")
    lines: list[Line]


class Point(TypedDict):
    x: int


ORDER = Order(orderId=7, lines=[Line(Decimal("1.10"), date(2026, 1, 2))])
ORDER_DATA = {"orderId": 7, "lines": [{"amount": "1.10", "day": "2026-01-02"}]}


@pytest.mark.parametrize(
    ("annotation", "value", "data"),
    [
        (Order, ORDER, ORDER_DATA),
        (list[Order] | None, [ORDER], [ORDER_DATA]),
        (dict[UUID, Color], {UUID(int=1): Color.RED}, {"00000000-0000-0000-0000-000000000001": "red"}),
        (tuple[int, set[str]], (1, {"a"}), [1, ["a"]]),
        (Annotated[Literal["a"], []], "a", "a"),
        (Point, {"x": 1}, {"x": 1}),
        (None, None, None),
    ],
)
def test_value_round_trips_and_matches_its_schema(annotation, value, data):
    assert to_json(value) == to_json(value, annotation) == data
    assert from_json(data, annotation) == value
    jsonschema.validate(data, json_schema(annotation))


@pytest.mark.parametrize(
    ("annotation", "data", "field"),
    [(Order, {"orderId": 7, "lines": [{"amount": "secret"}]}, "lines.0.amount"), (Point, {"x": "secret"}, "x")],
)
def test_invalid_data_names_the_field_but_not_its_value(annotation, data, field):
    for convert in (from_json, to_json):
        with pytest.raises(InvalidValue, match=field) as caught:
            convert(data, annotation)
        assert "secret" not in str(caught.value)
    assert json_schema(annotation)["type"] == "object"


def test_dataclass_with_a_wrong_field_is_invalid():
    with pytest.raises(InvalidValue):
        to_json(Line(Decimal(1), []), Line)


@pytest.mark.parametrize("value", [object(), [ORDER, object()], iter([1]), b"\xff"])
def test_value_without_a_json_form_is_refused(value):
    with pytest.raises(TypeError, match="not JSON serializable"):
        to_json(value)


@pytest.mark.parametrize("value", [float("nan"), [ORDER, float("inf")]])
def test_nan_does_not_become_null(value):
    with pytest.raises(ValueError, match="not JSON compliant"):
        to_json(value)


def test_unsupported_type_is_named():
    with pytest.raises(TypeError, match="Popen"):
        json_schema(subprocess.Popen)


def test_plain_data_needs_only_the_standard_library():
    code = (
        "from zenmesh.agent.conversion.typed_json import *; print(from_json(to_json({'a': (1,)}))); json_schema(int)"
    )
    root = Path(__file__).parents[3]
    done = subprocess.run([sys.executable, "-S", "-c", code], cwd=root, capture_output=True, text=True)
    assert done.stdout == "{'a': [1]}\n"
    assert "requires pydantic 2" in done.stderr


def test_sets_have_the_same_order_in_every_process():
    letters = "abcdefghijklmnop"
    assert to_json({"a": [set(letters)]}) == {"a": [list(letters)]}


@pytest.mark.parametrize(
    ("aliases", "key"),
    [
        ({"serialization_alias": "out"}, "cents"),
        ({"validation_alias": "in"}, "in"),
        ({"validation_alias": "in", "serialization_alias": "out"}, "in"),
        ({"validation_alias": AliasChoices(AliasPath("a", 0), "in")}, "in"),
    ],
)
def test_field_with_a_one_way_alias_keeps_its_value(aliases, key):
    price = create_model("Price", cents=(int, Field(0, **aliases)))
    prices = RootModel[dict[str, list[price]]]
    value = prices.model_validate({"a": [{key: 5}]})
    assert to_json(value) == to_json(value, prices) == {"a": [{key: 5}]}
    assert list(json_schema(price)["properties"]) == [key]


@dataclass
class Approved:
    reason: str


@dataclass
class Rejected:
    reason: str


@pytest.mark.parametrize("use", [Use.STEP, Use.RESULT])
def test_union_member_does_not_become_another_member(use):
    assert encode([Approved("")], use, list[Approved | Rejected]).data == [{"reason": ""}]
    with pytest.raises(InvalidValue, match="0: Rejected would be read back as Approved"):
        encode([Rejected("")], use, list[Approved | Rejected])


@pytest.mark.parametrize(
    ("field", "data"),
    [((SecretStr, ...), {"token": "hunter2"}), ((str, Field("", validation_alias=AliasPath("a", 0))), {"a": ["b"]})],
)
def test_field_that_would_change_is_refused(field, data):
    login = create_model("Login", token=field)
    with pytest.raises(InvalidValue, match=r"^token: ") as caught:
        encode(login(**data), Use.STEP, login)
    assert "hunter2" not in str(caught.value)
    assert "token" in encode(login(**data), Use.RESULT, login).data


def test_result_is_filtered_by_its_annotation():
    base = create_model("Base", name=(str, ...), cache=(int, Field(0, exclude=True)))
    value = create_model("Derived", __base__=base, more=(int, 1))(name="a", cache=5)
    assert encode(value, Use.RESULT, base) == ({"name": "a"}, "")
