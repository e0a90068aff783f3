"""A value that passes through zenmesh comes back equal in type and value, or is refused by name."""

import math
import random
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, fields, is_dataclass
from datetime import UTC, date, datetime, timedelta, tzinfo
from decimal import Decimal
from enum import StrEnum
from typing import Annotated, Any, NamedTuple, TypedDict
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pytest
from pydantic import AfterValidator, BaseModel, Field, SecretStr, create_model, field_validator
from pydantic.alias_generators import to_camel

from zenmesh import UsageError
from zenmesh.agent.conversion.round_trip import Use, decode, encode
from zenmesh.agent.errors import Failed
from zenmesh.agent.values import InvalidValue
from zenmesh.testing import run_worker

BERLIN = ZoneInfo("Europe/Berlin")
SECRET = "hunter2"


class Color(StrEnum):
    RED = "red"


class Payment(BaseModel):
    usd: int


class Refund(Payment):
    reason: str = "broken"


class Change(BaseModel):
    name: str | None = None
    email: str | None = None
    id: UUID = Field(default_factory=uuid4)


class Span(NamedTuple):
    start: datetime
    change: Change


class Summer(tzinfo):
    def utcoffset(self, moment):
        return moment and timedelta(hours=2)


def describe(value):
    """Return everything that a program could observe about a value, in a form that `==` compares exactly."""
    if isinstance(value, BaseModel):
        parts = sorted(value.model_fields_set), [describe(item) for _, item in value]
    elif is_dataclass(value):
        parts = [describe(getattr(value, one.name)) for one in fields(value)]
    elif isinstance(value, dict):
        parts = [(describe(key), describe(item)) for key, item in value.items()]
    elif isinstance(value, list | tuple | deque):
        parts = list(map(describe, value))
    elif isinstance(value, set | frozenset):
        parts = sorted(map(repr, map(describe, value)))
    elif isinstance(value, datetime):
        parts = value.isoformat(), (value + timedelta(days=180)).utcoffset()
    else:
        parts = value.get_secret_value() if isinstance(value, SecretStr) else repr(value)
    return type(value), parts


# generated values

KEPT = [
    (int, 7),
    (float, 0.1),
    (str, "é"),
    (bool, True),
    (type(None), None),
    (bytes, b"a,b"),
    (Decimal, Decimal("1.10")),
    (UUID, UUID(int=7)),
    (date, date(2027, 3, 27)),
    (timedelta, timedelta(seconds=1.5)),
    (Color, Color.RED),
    (datetime, datetime(2027, 3, 27, 9)),
    (datetime, datetime(2027, 3, 27, 9, tzinfo=UTC)),
    (datetime, datetime(2027, 3, 27, 9, tzinfo=BERLIN)),
    (datetime, datetime(2027, 10, 31, 2, 30, fold=1, tzinfo=BERLIN)),  # this time occurs twice
    (datetime, datetime(2027, 3, 28, 2, 30, tzinfo=BERLIN)),  # and this one never
    (Change, Change(name="Anna")),
    (Change, Change(email=None)),
    (Span, Span(datetime(2027, 1, 1, tzinfo=BERLIN), Change())),
    (set[datetime], {datetime(2027, 1, day, tzinfo=zone) for day, zone in ((1, BERLIN), (2, UTC), (3, BERLIN))}),
    (dict[str, Any], {"a": [1, None]}),
]
# Each of these is put in a field named `risky`.
RISKY = [
    (float, math.inf),
    (float | None, math.nan),
    (dict, {"limit": math.inf}),
    (dict, {7: 10}),
    (dict, {7: 10, "7": 11}),
    (dict[str, Any], {"csv": b"a,b", "at": datetime(2027, 3, 27, 9, tzinfo=BERLIN)}),
    (Any, {Decimal(1), Decimal(2)}),
    (Any, Color.RED),
    (Any, Payment(usd=5)),
    (str | date, date(2027, 3, 27)),
    (dict[datetime, int], {datetime(2027, 3, 27, 9, tzinfo=BERLIN): 1}),
    (deque[int], deque([1], maxlen=3)),
    (datetime, datetime(2027, 3, 27, 9, tzinfo=Summer())),
]
# An agent's result may mask or filter these.
PRIVATE = [(SecretStr, SecretStr(SECRET)), (Any, SecretStr(SECRET)), (Payment, Refund(usd=5))]


def generate(rng, risky, depth=3):
    """Return an annotation and a value. Unless `risky` is empty, the value may contain its entries."""
    shape = rng.choice(["model", "model", "dataclass", "list", "tuple", "dict", "optional"]) if depth else None
    if shape is None or (depth < 3 and rng.random() < 0.25):
        if not risky or rng.random() < 0.7:
            return rng.choice(KEPT)
        annotation, value = rng.choice(risky)
        return (model := create_model("Holder", risky=(annotation, ...))), model(risky=value)
    (first, one), (second, other) = generate(rng, risky, depth - 1), generate(rng, risky, depth - 1)
    if shape == "model":
        alias = rng.choice([None, "Second"])
        model = create_model("Model", a=(first, ...), b=(second, Field(default_factory=lambda: other, alias=alias)))
        return model, model(a=one, **rng.choice([{}, {alias or "b": other}]))
    if shape == "dataclass":
        pair = dataclass(frozen=True)(type("Pair", (), {"__annotations__": {"a": first, "b": second}}))
        return pair, pair(one, other)
    key = rng.choice(["k", 7, UUID(int=1)])
    return {
        "list": (list[first], [one, one]),
        "tuple": (tuple[first, second], (one, other)),
        "dict": (dict[type(key), first], {key: one}),
        "optional": (first | None if first is not type(None) else first, one),
    }[shape]


def typed(function, **annotations):
    function.__annotations__ = annotations
    return function


# Each path sends a value, and returns what has arrived.


def through_input(annotation, value):
    received = []
    run_worker(typed(lambda task, value: received.append(value), value=annotation), value)
    return received


def through_step(annotation, value):
    """The question suspends the task, so the step is replayed too."""
    received = []

    def work(task):
        received.append(task.step("make", typed(lambda: value, **{"return": annotation})))
        task.ask("Continue?")

    run_worker(work, answers=["yes"])
    assert len(received) == 2
    return received


def through_call(annotation, value):
    received = []
    fake = typed(lambda value: received.append(value), value=annotation)
    run_worker(lambda task: task.call_sync("other", value), agents={"other": fake})
    return received


def through_answer(annotation, value):
    received = []
    run_worker(lambda task: received.append(task.ask("Which?", answer_type=annotation)), answers=[value])
    return received


def through_message(annotation, value):
    received = []
    run_worker(lambda task: received.append(task.receive("m", message_type=annotation)), messages={"m": [value]})
    return received


def through_result(annotation, value):
    data, hints = encode(value, Use.RESULT, annotation)
    return [decode(data, annotation, hints)]


PATHS = [through_step, through_input, through_call, through_answer, through_message, through_result]


@pytest.mark.matrix
@pytest.mark.parametrize("path", PATHS)
def test_generated_value_comes_back_unchanged(path):
    for seed in range(25):
        annotation, value = generate(random.Random(seed), ())
        assert {repr(describe(one)) for one in path(annotation, value)} == {repr(describe(value))}, seed


@pytest.mark.long
@pytest.mark.parametrize("path", PATHS)
def test_generated_value_is_unchanged_or_refused_by_name(path):
    refusals = {}
    for seed in range(120):
        annotation, value = generate(random.Random(seed), RISKY + PRIVATE * (path is not through_result))
        try:
            received = path(annotation, value)
        except (InvalidValue, UsageError) as error:
            refusals[seed] = str(error)
        else:
            assert received
            assert all(describe(one) == describe(value) for one in received), seed
    assert {seed: text for seed, text in refusals.items() if "risky" not in text or SECRET in text} == {}
    assert 20 <= len(refusals) <= 100


def through_session(value):
    def work(task):
        task.session.state = value

    return run_worker(work, session="s").session_state


def through_save(value):
    return run_worker(lambda task: task.save(value)).saves[0]


@pytest.mark.parametrize("path", [through_session, through_save])
def test_generated_state_is_unchanged_or_refused_by_name(path):
    for seed in range(20):
        rng = random.Random(seed)
        value = rng.choice([1, 0.5, "é", None, True])
        for _ in range(3):
            value = rng.choice([[value, 1], {"a": value}, {"risky": {rng.choice([7, None, 0.5]): value}}])
        if "risky" in repr(value):
            with pytest.raises((InvalidValue, Failed), match=r"risky: its \w+ keys would become strings"):
                path(value)
        else:
            assert describe(path(value)) == describe(value)


# particular values


def test_saved_progress_keeps_an_infinity():
    assert through_save({"best": math.inf, "pair": (1, 2)}) == {"best": math.inf, "pair": [1, 2]}


@pytest.mark.parametrize(
    "value",
    [
        {7: 10},
        {"rows": [(1, "a")], "tags": {"b", "a"}},
        {"csv": b"a,b", "usd": Decimal("1.10"), "id": UUID(int=1)},
        {date(2027, 1, 1): datetime(2027, 3, 27, 9, tzinfo=BERLIN)},
    ],
)
@pytest.mark.parametrize("annotation", [dict, dict[Any, Any]])
def test_step_keeps_common_types_that_its_annotation_does_not_declare(annotation, value):
    assert list(map(describe, through_step(annotation, value))) == [describe(value)] * 2


@pytest.mark.parametrize(
    ("annotation", "value", "problem"),
    [
        (Payment, Refund(usd=5), r"Refund would be read back as Payment: annotate it as `Refund \| Payment`"),
        (dict, {"color": Color.RED}, "color: Color would be read back as str: .* `Color`"),
        (dict, {"by": {7: 1, "a": 2}}, "by: its int keys .* use keys of one type"),
        (dict, {"limit": math.inf}, r"limit: JSON has no infinity .* `float \| None`"),
        (Any, {"token": SecretStr(SECRET)}, "token: a secret would be sent as asterisks"),
        (Any, {7: 1, "7": 2}, "two of its keys would become the same string"),
    ],
)
def test_step_that_would_change_names_the_field_and_the_remedy(annotation, value, problem):
    with pytest.raises(InvalidValue, match=f"step 'make': {problem}"):
        through_step(annotation, value)


def test_unannotated_step_returns_json_data():
    value = {7: (Change(name="Anna", id=UUID(int=0)), date(2027, 1, 2))}
    expected = {"7": [{"name": "Anna", "email": None, "id": str(UUID(int=0))}, "2027-01-02"]}
    assert through_step(Any, value) == [expected] * 2


def test_struct_keeps_its_time_zone_and_its_class():
    class Slot(msgspec.Struct, frozen=True, rename="camel"):
        starts_at: datetime

    slot = Slot(datetime(2027, 3, 27, 9, tzinfo=BERLIN))
    assert [one.starts_at.tzinfo for one in through_step(Slot, slot)] == [BERLIN] * 2
    with pytest.raises(InvalidValue, match="0: Later would be read back as Slot"):
        through_step(list[Slot], [type(Slot)("Later", (Slot,), {})(slot.starts_at)])


def test_once_only_step_returns_its_secret_and_never_replays_asterisks():
    class Account(BaseModel):
        id: int
        password: SecretStr

    received = []

    def work(task):
        received.append(task.step("create", lambda: Account(id=7, password=SECRET), once=True))
        task.ask("Continue?")

    run = run_worker(work, answers=["yes"], allow=Failed)
    assert [one.password.get_secret_value() for one in received] == [SECRET]
    assert "password: a secret" in str(run.error)
    assert "`happened`" in str(run.error)
    assert (run.step_calls, run.steps["create"]["partial"]) == (["create"], {"id": 7, "password": "*" * 10})


def test_error_does_not_quote_a_secret_that_was_assigned_as_text():
    login = create_model("Login", pin=(int, ...))(pin=1)
    login.pin = SECRET
    with pytest.raises(InvalidValue, match="not JSON serializable") as caught:
        encode(login, Use.STEP, type(login))
    assert SECRET not in str(caught.value)


def test_result_does_not_turn_infinity_into_null():
    def work(task, customer: str) -> dict:
        return {"limit": math.inf}

    with pytest.raises(InvalidValue, match="limit: JSON has no infinity"):
        run_worker(work, "ann")


def test_input_that_its_validator_would_change_again_is_refused():
    price = create_model("Price", cents=(Annotated[int, AfterValidator(lambda usd: 100 * usd)], ...))
    with pytest.raises(UsageError, match="cents: the value would change"):
        through_input(price, price(cents=5))


def test_unset_fields_stay_unset_in_another_class_and_the_json_is_complete():
    class Patch(BaseModel):
        name: str | None = None
        email: str | None = "another default"
        id: UUID | None = None

    def work(task, patch: dict[str, Patch]):
        return patch["one"].model_dump(exclude_unset=True), str(patch["one"].id), task.input

    change = Change(name="Anna")
    whole = {"name": "Anna", "email": None, "id": str(change.id)}
    assert run_worker(work, {"one": change}).result == [{"name": "Anna"}, str(change.id), {"one": whole}]


@pytest.mark.parametrize("path", PATHS)
def test_unset_field_may_reject_an_explicit_null(path):
    class Patch(BaseModel):
        email: str | None = None

        @field_validator("email")
        @classmethod
        def refuse_null(cls, email):
            assert email is not None
            return email

    assert describe(path(Patch, Patch())[-1]) == describe(Patch())


@pytest.mark.parametrize("path", PATHS)
def test_dataclass_with_an_alias_keeps_its_parts(path):
    @dataclass
    class Visit:
        starts_at: datetime
        last_change: Change

    class Camel(BaseModel, alias_generator=to_camel):
        visit: Visit

    value = Camel(visit=Visit(datetime(2027, 3, 27, 9, tzinfo=BERLIN), Change(name="Anna")))
    assert describe(path(Camel, value)[-1]) == describe(value)


def test_unset_fields_of_many_models_are_kept():
    rng = random.Random(1)
    changes = [Change(**dict.fromkeys(rng.sample(["name", "email"], rng.randrange(3)), "x")) for _ in range(300)]
    assert describe(through_result(list[Change], changes)[0]) == describe(changes)


@pytest.mark.parametrize(
    "hints",
    [
        '{"unset":[[]],"fields":7,"items":{},"zone":[]}',
        '{"fields":{"name":{"type":"bytes","items":[{"zone":"UTC"}]},"other":{"unset":["a"]},"id":3}}',
        '{"unset":["__class__"],"keys":"int","type":"tuple"}',
    ],
)
def test_hints_from_another_swarm_cannot_change_a_value(hints):
    data = {"name": "Anna", "email": None, "id": str(UUID(int=1))}
    assert describe(decode(data, Change, hints)) == describe(Change(**data))


@pytest.mark.parametrize(
    ("hints", "problem"), [("{", "malformed"), ("AAAA", "malformed"), ('{"zone":"../../etc/passwd"}', "time zone")]
)
def test_unusable_hints_are_an_invalid_value(hints, problem):
    with pytest.raises(InvalidValue, match=problem):
        decode("2027-01-01T00:00:00Z", datetime, hints)


# containers and private attributes


class Page(BaseModel):
    rows: list[int] = []
    _cursor: str = "start"


class Customer(TypedDict):
    name: str


def through_a_step(value, annotation):
    stored = encode(value, Use.STEP, annotation)
    return decode(stored.data, annotation, stored.hints, Use.STEP)


@pytest.mark.parametrize("annotation", [dict, dict[int, int], Mapping[int, int]], ids=str)
@pytest.mark.parametrize("value", [Counter({7: 2}), OrderedDict({7: 2}), defaultdict(int, {7: 2})], ids=repr)
def test_a_step_keeps_the_dictionaries_of_the_standard_library(value, annotation) -> None:
    assert repr(through_a_step(value, annotation)) == repr(value)
    assert repr(through_a_step([{"votes": value}], list[dict[str, annotation]])) == repr([{"votes": value}])


def test_a_list_that_a_step_declares_as_iterable_can_be_read_twice() -> None:
    assert through_a_step([Payment(usd=5)], Iterable[Payment]) == [Payment(usd=5)]


def test_a_step_does_not_lose_a_default_a_key_or_a_private_attribute() -> None:
    page = Page(rows=[1])
    assert through_a_step(page, Page) == page
    page._cursor = "page 2"
    for value, annotation, problem in [
        ([page], list[Page], "0._cursor: a private attribute"),
        ([{"name": "Anna", "address": "Oslo"}], list[Customer], "0.address: this key would be dropped"),
        (defaultdict(lambda: 100, ann=5), defaultdict[str, int], "default_factory"),
    ]:
        with pytest.raises(InvalidValue, match=problem):
            through_a_step(value, annotation)
