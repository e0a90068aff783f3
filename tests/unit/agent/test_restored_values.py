"""Unset fields and time zones reach the right part of a value, whatever its validators and serializers do."""

import base64
import json
import math
import zlib
from collections import Counter, OrderedDict
from datetime import UTC, datetime, time
from typing import Annotated
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pytest
from pydantic import (
    AfterValidator,
    BaseModel,
    Field,
    Json,
    SecretStr,
    field_serializer,
    field_validator,
    model_serializer,
    model_validator,
)

from zenmesh.agent import InvalidInput
from zenmesh.agent.conversion.round_trip import Use, decode, encode
from zenmesh.agent.conversion.typed_json import PLAIN
from zenmesh.agent.errors import Failed
from zenmesh.agent.typed_function import read_input
from zenmesh.agent.values import InvalidValue
from zenmesh.testing import run_worker

BERLIN = ZoneInfo("Europe/Berlin")
NIGHT = datetime(2027, 3, 27, 0, 30, tzinfo=BERLIN)


class Change(BaseModel):
    id: int = 0
    name: str | None = None
    email: str | None = None
    limit: int = 10


def sent(value, annotation):
    return read_input(*encode(value, Use.SENT), annotation)


def stored(value, annotation):
    data, hints = encode(value, Use.STEP, annotation)
    return decode(data, annotation, hints, Use.STEP)


def returned(value, annotation):
    data, hints = encode(value, Use.RESULT, annotation)
    return decode(data, annotation, hints)


def returned_without_annotation(value, annotation):
    data, hints = encode(value, Use.RESULT)
    return decode(data, annotation, hints)


PATHS = [sent, stored, returned, returned_without_annotation]


def given(model):
    return model.model_dump(exclude_unset=True)


# validators


class Tracked(Change):
    trace: UUID = Field(default_factory=uuid4)


@pytest.mark.parametrize("kind", [Change, Tracked])
@pytest.mark.parametrize(
    ("validator", "expected"),
    [
        (lambda items: sorted(items, key=lambda one: one.id), [1, 0]),
        (lambda items: [one for one in items if one.id == 1], [1]),
    ],
)
def test_list_that_a_validator_rearranges_keeps_the_unset_fields_of_each_item(kind, validator, expected):
    fields = [{"id": 2, "name": "Anna"}, {"id": 1, "email": None, "limit": 5}]
    received = sent([Change(**one) for one in fields], Annotated[list[kind], AfterValidator(validator)])
    assert list(map(given, received)) == [fields[index] for index in expected]


def test_list_that_a_validator_changes_in_place_keeps_its_unset_fields():
    def shout(items):
        return [one.model_copy(update={"name": one.name.upper()}) for one in items]

    changes = [Change(name="a", limit=5), Change(name="A")]
    received = sent(changes, Annotated[list[Change], AfterValidator(shout)])
    assert list(map(given, received)) == [{"name": "A", "limit": 5}, {"name": "A"}]
    with pytest.raises(InvalidInput, match="do that in the function instead"):
        sent(changes, Annotated[list[Change], AfterValidator(lambda items: shout(items)[:1])])


def test_list_that_a_validator_changes_and_reverses_is_refused():
    def shout_and_reverse(items):
        return [one.model_copy(update={"name": one.name.upper()}) for one in reversed(items)]

    changes = [Change(name="anna", limit=5), Change(name="ben")]
    with pytest.raises(InvalidInput, match="do that in the function instead"):
        sent(changes, Annotated[list[Change], AfterValidator(shout_and_reverse)])


def test_dictionary_that_a_validator_sorts_keeps_the_unset_fields_of_each_item():
    annotation = Annotated[dict[int, Change], AfterValidator(lambda items: dict(sorted(items.items())))]
    received = sent({2: Change(limit=5), 1: Change(id=1)}, annotation)
    assert {key: given(one) for key, one in received.items()} == {1: {"id": 1}, 2: {"limit": 5}}


def test_unknown_field_is_found_in_a_list_that_a_validator_filters():
    annotation = Annotated[list[Change], AfterValidator(lambda items: [one for one in items if one.id])]
    with pytest.raises(InvalidInput, match=r"1\.nmae: the agent has no such field"):
        sent([{"id": 0}, {"id": 2, "nmae": "Anna"}], annotation)


def test_validator_sees_unset_fields_and_can_set_them():
    class Patch(Change):
        _clears_email: bool = False

        @model_validator(mode="after")
        def complete(self):
            self._clears_email = "email" in self.model_fields_set
            self.name = self.name or "unknown"
            return self

    patch = sent(Change(id=1), Patch)
    assert (patch._clears_email, given(patch)) == (False, {"id": 1, "name": "unknown"})


def test_unset_null_is_kept_if_the_reader_has_another_default():
    class Patch(Change):
        email: str | None = "another default"

    patch = sent(Change(id=1), Patch)
    assert (patch.email, given(patch)) == (None, {"id": 1})


def test_open_model_drops_only_the_nulls_of_unset_fields():
    class Open(BaseModel, extra="allow"):
        pass

    assert sent(Change(email=None), Open).model_dump() == {"id": 0, "email": None, "limit": 10}
    assigned = Open()
    assigned.note = None
    assert stored(assigned, Open).model_dump() == {"note": None}


@pytest.mark.parametrize("zone", [UTC, ZoneInfo("Europe/Paris")])
def test_validator_decides_the_time_zone(zone):
    assert sent(NIGHT, Annotated[datetime, AfterValidator(lambda moment: moment.astimezone(zone))]).tzinfo is zone


def test_moment_is_kept_if_the_sender_has_other_rules_for_its_zone():
    moment = decode("2027-01-01T12:00:00+05:00", datetime, '{"zone":"Europe/Berlin"}')
    assert (moment.hour, moment.tzinfo) == (8, BERLIN)


# serializers


class Envelope(BaseModel):
    at: datetime | None = None
    note: str | None = None
    changes: dict[str, list[Change]] = {}

    @model_serializer(mode="wrap")
    def wrap(self, serialize):
        return {"data": serialize(self)}

    @model_validator(mode="before")
    @classmethod
    def unwrap(cls, data):
        return data.get("data", data)


@pytest.mark.parametrize("path", PATHS)
def test_model_that_its_serializer_reshapes_comes_back_unchanged(path):
    changes = {"a": [Change(name="Anna"), Change(email=None, limit=5)], "b": []}
    received = path(Envelope(at=NIGHT, changes=changes), Envelope)
    assert (received.model_fields_set, received.at.tzinfo) == ({"at", "changes"}, BERLIN)
    assert list(map(given, received.changes["a"])) == [{"name": "Anna"}, {"email": None, "limit": 5}]


@pytest.mark.parametrize("path", PATHS)
def test_field_that_its_serializer_reshapes_keeps_its_unset_fields(path):
    class Batch(BaseModel):
        first: Json[Change]
        others: list[Change]

        @field_serializer("others")
        def wrap(self, others):
            return {"rows": others}

        @field_validator("others", mode="before")
        @classmethod
        def unwrap(cls, data):
            return data["rows"] if isinstance(data, dict) else data

    received = path(Batch(first='{"id": 1}', others=[Change(id=2), Change(name="Anna")]), Batch)
    assert list(map(given, [received.first, *received.others])) == [{"id": 1}, {"id": 2}, {"name": "Anna"}]


@pytest.mark.parametrize("path", PATHS)
def test_null_that_a_serializer_omits_stays_set(path):
    class Compact(Change):
        @model_serializer(mode="wrap")
        def drop_nulls(self, serialize):
            return {key: item for key, item in serialize(self).items() if item is not None}

    assert path(Compact(email=None), Compact).model_fields_set == {"email"}


def test_hints_do_not_describe_a_field_that_a_result_hides():
    class Account(BaseModel):
        last_login: datetime | None = None
        internal_note: str | None = None

        @model_serializer
        def hide(self):
            return {}

    assert encode(Account(last_login=NIGHT), Use.RESULT, Account) == ({}, "")


def test_value_is_sent_although_its_own_validator_fails_on_its_json():
    class Amount(BaseModel):
        usd: int

        @model_validator(mode="before")
        @classmethod
        def read_cents(cls, data):
            return {"usd": data["cents"] // 100}

    amount = Amount(cents=500)
    assert [encode(amount, Use.SENT).data, encode(amount, Use.RESULT, Amount).data] == [{"usd": 5}] * 2


# particular values


@pytest.mark.parametrize("value", [Counter({7: 1}), OrderedDict({7: 1})])
def test_mapping_with_restored_keys_keeps_its_class_and_its_values(value):
    received = stored(value, type(value))
    assert (type(received), list(received.items())) == (type(value), [(7, 1)])


@pytest.mark.parametrize("path", PATHS)
def test_time_keeps_its_zone(path):
    assert path(time(9, tzinfo=BERLIN), time).tzinfo is BERLIN


def test_rows_keep_their_types_and_refuse_an_infinity():
    rows = {"rows": [(1, "a", 0.5, True, None), (), (1, (2, b"c"))]}
    assert repr(stored(rows, PLAIN)) == repr(rows)
    with pytest.raises(InvalidValue, match=r"rows\.0\.1: JSON has no infinity"):
        stored({"rows": [(1, -math.inf)]}, PLAIN)


def test_infinity_in_a_struct_is_refused_by_name():
    class Limits(msgspec.Struct):
        usd: list[float]

    with pytest.raises(InvalidValue, match=r"usd\.1: JSON has no infinity"):
        stored(Limits([1, math.inf]), Limits)


def test_once_only_step_does_not_store_text_that_its_annotation_declares_as_a_secret():
    class Login(BaseModel):
        password: SecretStr

    def work(task):
        task.step("create", lambda: {"password": "hunter2"}, once=True, result_type=Login | None)
        task.ask("Continue?")

    run = run_worker(work, answers=["yes"], allow=Failed)
    assert run.steps["create"]["partial"] == {"password": "*" * 10}
    assert "hunter2" not in f"{run.steps} {run.error}"


# hints from another swarm


@pytest.mark.parametrize(
    ("data", "annotation", "hint"),
    [
        ({"a": 1}, PLAIN, {"keys": "set"}),
        ({"sNaN": 1}, PLAIN, {"keys": "Decimal"}),
        (["a"], set[str], {"items": [{"type": "deque"}]}),
        ("2027-01-01T00:00:00Z", datetime, {"zone": "a/" * 3000 + "b"}),
    ],
)
def test_hint_that_cannot_be_applied_is_an_invalid_value(data, annotation, hint):
    with pytest.raises(InvalidValue, match=r"malformed|time zone"):
        decode(data, annotation, json.dumps(hint), Use.STEP)


def test_hints_that_are_far_larger_than_their_value_are_refused():
    text = base64.b64encode(zlib.compress(b'{"items":[' + b"{}," * 1_000_000 + b"{}]}")).decode()
    with pytest.raises(InvalidInput, match="malformed"):
        read_input([], text, list[Change])


@pytest.mark.long
def test_hints_of_a_large_value_may_be_large():
    rows = [(number,) for number in range(70_000)]
    assert stored(rows, PLAIN) == rows
