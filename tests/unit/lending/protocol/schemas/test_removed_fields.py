"""The input fields that an agent's new release ignores, for schemas that pydantic generates."""

from __future__ import annotations

import json
from typing import Any

import pytest
from pydantic import (
    AliasChoices,
    BaseModel,
    ConfigDict,
    Field,
    TypeAdapter,
    create_model,
    field_validator,
    model_validator,
)

from lending.protocol.schemas.removed_fields import RemovedFields
from zenmesh.agent.conversion.typed_json import reads_undeclared


def model(**fields: Any) -> type[BaseModel]:
    return create_model("Model", **{name: (kind, None) for name, kind in fields.items()})


class Open(BaseModel, extra="allow"):
    note: str = ""


class Tree(BaseModel):
    usd: int = 0
    children: list[Tree] = []


class NewTree(BaseModel):
    children: list[NewTree] = []


OLD, NEW = model(usd=int), model(dollars=int)
USD = {"usd": 7}


@pytest.mark.parametrize(
    ("before", "now", "value", "removed"),
    [
        (OLD, NEW, {"usd": 7, "trace": 1}, ["usd"]),
        (model(id=int, user=OLD), model(user=OLD), {"id": 1, "user": {"id": 2}}, ["id"]),
        (model(usd=int, fee=OLD), model(usd=int, fee=NEW | None), {"usd": 1, "fee": USD}, ["fee.usd"]),
        (list[OLD], list[NEW], [*[{}] * 50_000, USD], ["50000.usd"]),
        (dict[str, OLD], dict[str, NEW], {"usd": USD}, ["usd.usd"]),
        (tuple[OLD, OLD], tuple[OLD, NEW], [USD, USD], ["1.usd"]),
        (Tree, NewTree, {"children": [{"children": [USD]}]}, ["children.0.children.0.usd"]),
        (OLD, NEW | OLD, USD, []),
        (OLD, Open, USD, []),
        (OLD, dict[str, int], USD, []),
        (OLD, Any, USD, []),
        (model(fee=OLD), model(fee=Any), {"fee": USD}, []),
        (OLD, NEW, "usd", []),
    ],
)
def test_only_a_field_that_was_declared_at_the_same_place_counts(before, now, value, removed) -> None:
    current, earlier = (TypeAdapter(one).json_schema() for one in (now, before))
    assert list(RemovedFields(current, [{}, earlier]).find(json.dumps(value).encode())) == removed


@pytest.mark.parametrize("data", [b"", b'{"usd": "caf\xe9"}', b"[" * 100_000])
def test_invalid_json_is_left_to_the_agent(data: bytes) -> None:
    assert list(RemovedFields(NEW.model_json_schema(), [OLD.model_json_schema()]).find(data)) == []


class Choices(BaseModel):
    dollars: int = Field(validation_alias=AliasChoices("dollars", "usd"))


class ByName(BaseModel):
    model_config = ConfigDict(populate_by_name=True)
    usd: int = Field(alias="dollars")


class Converted(BaseModel):
    dollars: int

    @model_validator(mode="before")
    @classmethod
    def rename(cls, data: dict) -> dict:
        return {"dollars": data["usd"]}


class Plain(BaseModel):
    usd: int = Field(100, alias="dollars")

    @field_validator("usd", mode="before")
    @classmethod
    def check(cls, value: object) -> object:
        return value


@pytest.mark.parametrize("annotation", [Choices, ByName, Converted, Plain])
def test_a_worker_reports_whether_its_type_reads_an_undeclared_field(annotation) -> None:
    assert "usd" not in annotation.model_json_schema()["properties"]
    is_read = 7 in annotation.model_validate(USD).model_dump().values()
    assert (reads_undeclared(annotation), reads_undeclared(list[annotation])) == (is_read, is_read)
