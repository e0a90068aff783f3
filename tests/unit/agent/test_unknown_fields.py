"""An input field that the caller has set, and that the agent's type lacks, is refused."""

from dataclasses import dataclass
from typing import Any, TypedDict

import msgspec
import pytest
import typing_extensions
from pydantic import (
    AliasChoices,
    AliasPath,
    BaseModel,
    ConfigDict,
    Field,
    RootModel,
    computed_field,
    model_validator,
    with_config,
)
from pydantic.alias_generators import to_camel

from zenmesh.agent import InvalidInput
from zenmesh.agent.conversion.typed_json import reads_undeclared
from zenmesh.agent.typed_function import read_input
from zenmesh.testing import run_worker


class Ticket(BaseModel):
    order: str
    usd: int | None = None


@dataclass
class Line:
    usd: int = 0


class Row(TypedDict, total=False):
    usd: int


class Amount(msgspec.Struct, rename="camel", tag=True):
    whole_usd: int = 0


@with_config(ConfigDict(extra="ignore"))
class LooseRow(typing_extensions.TypedDict):
    usd: int


class Event(BaseModel, extra="ignore"):
    line: Line | None = None
    ticket: Ticket | None = None


class Open(BaseModel, extra="allow"):
    pass


class Aliased(BaseModel, populate_by_name=True):
    usd: int = Field(0, validation_alias=AliasChoices("dollars", AliasPath("price", "usd")))

    @computed_field
    @property
    def cents(self) -> int:
        return 100 * self.usd


@dataclass
class Parcel:
    weight_kg: int = 0


class Label(typing_extensions.TypedDict):
    zip_code: str


class Camel(BaseModel, alias_generator=to_camel):
    parcel: Parcel
    label: Label


CAMEL = {"parcel": {"weightKg": 5}, "label": {"zipCode": "1"}}


class Renaming(BaseModel):
    usd: int = 0

    @model_validator(mode="before")
    @classmethod
    def read_old_name(cls, data):
        return {"usd" if key == "dollars" else key: value for key, value in data.items()}


def test_misspelt_field_fails_the_task_without_calling_the_agent_or_retrying():
    calls = []

    def refund(task, ticket: Ticket):
        calls.append(ticket)

    run = run_worker(refund, {"order": "A7", "amount": 5}, retries=2, allow=InvalidInput)
    assert (calls, type(run.error)) == ([], InvalidInput)
    assert "amount: the agent has no such field" in str(run.error)
    assert 'extra="ignore"' in str(run.error)


@pytest.mark.parametrize(
    ("annotation", "data", "names"),
    [
        (Ticket, {"order": "A7", "amount": None, "note": 1}, "amount, note"),
        (dict[int, list[Ticket]], {"1": [{"order": "A"}, {"order": "B", "amount": 5}]}, "1.1.amount"),
        (RootModel[list[Line]], [{"amount": 5}], "0.amount"),
        (Ticket | Line, {"usd": 5, "amount": 5}, "amount"),
        (list[Row], [{"amount": 5}], "0.amount"),
        (Amount, {"type": "Amount", "whole_usd": 5}, "whole_usd"),
        (Event, {"more": 1, "ticket": {"order": "A7", "amount": 5}}, "ticket.amount"),
        (Renaming, {"dollars": 5, "amount": 5}, "amount"),
        (Camel, {"parcel": {"weight": 5}, "label": {"zipCode": "1", "city": ""}}, "parcel.weight, label.city"),
        (Line, dict.fromkeys("abcdef"), "a, b, c, d, e, …"),
    ],
)
def test_unknown_field_is_named(annotation, data, names):
    with pytest.raises(InvalidInput, match=f"^invalid input: {names}: the agent has no such field"):
        read_input(data, "", annotation)


@pytest.mark.parametrize(
    ("annotation", "data", "expected"),
    [
        (Event, {"more": 1, "line": {"usd": 5, "more": 1}}, Event(line=Line(5))),
        (Open, {"more": {"a": 1}}, Open(more={"a": 1})),
        (LooseRow, {"usd": 5, "more": 1}, {"usd": 5}),
        (Aliased, {"dollars": 5}, Aliased(usd=5)),
        (Aliased, {"price": {"usd": 5}}, Aliased(usd=5)),
        (Aliased, {"usd": 5, "cents": 500}, Aliased(usd=5)),
        (Renaming, {"dollars": 5}, Renaming(usd=5)),
        (Camel, CAMEL, Camel(**CAMEL)),
        (Amount, {"type": "Amount", "wholeUsd": 5}, Amount(5)),
        (dict[str, Any], {"any": {"thing": 1}}, {"any": {"thing": 1}}),
        (dict[int, int], {"7": 1}, {7: 1}),
    ],
)
def test_field_that_the_type_reads_or_declares_as_ignored_is_accepted(annotation, data, expected):
    assert read_input(data, "", annotation) == expected


def test_caller_with_a_newer_model_is_refused_only_if_it_sets_the_new_field():
    class Newer(Ticket):
        reason: str = "none"

    def refund(task, tickets: list[Ticket]):
        return tickets[0].usd

    assert run_worker(refund, [Newer(order="A7", usd=5)]).result == 5
    with pytest.raises(InvalidInput, match=r"0\.reason: "):
        run_worker(refund, [Newer(order="A7", reason="none")])


def test_task_that_the_previous_release_has_accepted_is_exempt():
    assert read_input({"order": "A7", "amount": 5}, None, Ticket) == Ticket(order="A7")


@pytest.mark.parametrize(("annotation", "expected"), [(Aliased, True), (list[Renaming], True), (Ticket, False)])
def test_schema_says_whether_the_type_reads_a_field_that_it_does_not_show(annotation, expected):
    assert reads_undeclared(annotation) is expected
