"""What a person types reaches the worker as the value that they meant, or is refused with advice."""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import json
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, Literal
from uuid import UUID

import msgspec
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from lending.protocol.borrower.questions.forms import Form, InvalidAnswer
from zenmesh.agent.conversion.typed_json import InvalidValue, json_schema, read_answer
from zenmesh.testing import run_worker

FUZZ = settings(max_examples=max(150, settings().max_examples))
DAY, AT_NINE = date(2027, 1, 3), datetime(2027, 1, 3, 9)
ID = UUID("12345678-1234-4678-9234-567812345678")


class Urgency(enum.IntEnum):
    LOW = 10
    HIGH = 20


class Reason(enum.Enum):
    LATE = "late"
    DAMAGED = "damaged, badly"


class Refund(pydantic.BaseModel):
    approve: bool
    usd: Decimal
    due: datetime | None = pydantic.Field(alias="dueAt")
    reasons: list[Reason]
    count: int = 1


class Notice(msgspec.Struct):
    at: datetime
    code: str = ""


def form_of(kind: Any) -> Form:
    return Form(json.dumps(json_schema(kind, mark_decimals=True)).encode())


def received(kind: Any, text: str | None = None, **fields: list[str]) -> Any:
    """Return what the worker makes of the borrower's answer, after checking that pydantic accepts it."""
    sent = msgspec.json.encode(form_of(kind).read(fields, text))
    pydantic.TypeAdapter(kind).validate_json(sent)
    return read_answer(json.loads(sent), kind)


def assert_same(value: object, meant: object) -> None:
    assert (value, type(value), str(value)) == (meant, type(meant), str(meant))


SPELLINGS = [
    (bool, ["yes", "Y", " TRUE "], True),
    (int, ["1000000", "+1000000", "1,000,000", "1.000.000", "1 000 000", "1_000_000", "1'000'000", "1e6"], 10**6),
    (int, ["007", "7.0", " 7 "], 7),
    (int, ["1e23"], 10**23),
    (int, ["-5", "\u22125"], -5),
    (float, ["1234.5", "1,234.5", "1.234,5", "1234,5", "1 234,50"], 1234.5),
    (float, ["0.125", ".125", "0,125", "125e-3"], 0.125),
    (float, ["3.142"], 3.142),
    (Decimal, ["1234.50", "1,234.50", "1234,50", '"1234.50"'], Decimal("1234.50")),
    (Decimal, ["12345678901234567890.123456789"], Decimal("12345678901234567890.123456789")),
    (str, [" 007 "], " 007 "),
    (Literal["late", "lost"], ["late", "Late ", '"late"'], "late"),
    (Literal["a", "A"], ["A"], "A"),
    (Literal[1, "1"], ["1"], 1),
    (Literal[1, "1"], ['"1"'], "1"),
    (Urgency, ["20", "high", "HIGH"], Urgency.HIGH),
    (date, ["2027-01-03", "2027/1/3", "20270103", "3 Jan 2027", "January 3rd, 2027", "03-JAN-2027"], DAY),
    (date, ["25/12/2027", "12/25/2027", "25.12.2027"], date(2027, 12, 25)),
    (time, ["15:30", "3:30 pm", "3:30P.M.", "15:30:00"], time(15, 30)),
    (time, ["12am", "0:00"], time(0)),
    (time, ["12 pm"], time(12)),
    (datetime, ["2027-01-03 09:00", "2027-01-03T09:00", "2027-1-3 9:00", "Jan 3, 2027 at 9am"], AT_NINE),
    (datetime, ["2027-01-03", "20270103"], datetime(2027, 1, 3)),
    (datetime, ["2027-01-03T09:00Z", "2027-01-03 9:00 UTC", "3 Jan 2027, 9am GMT"], AT_NINE.replace(tzinfo=UTC)),
    (
        pydantic.AwareDatetime,
        ["2027-01-03T09:00-05:00", "2027-01-03 09:00 UTC-5", "2027-01-03 09:00:00 -0500"],
        AT_NINE.replace(tzinfo=timezone(timedelta(hours=-5))),
    ),
    (
        timedelta,
        ["1h30m", "90 min", "1.5 hours", "1 hour and 30 minutes", "1:30:00", "PT1H30M"],
        timedelta(hours=1.5),
    ),
    (timedelta, ["2w", "14 days", "14 days, 0:00:00", "P14D"], timedelta(days=14)),
    (timedelta, ["-1500ms"], timedelta(seconds=-1.5)),
    (pydantic.UUID4, [str(ID), f" {ID.hex.upper()} ", ID.urn], ID),
    (list[int], ["1, 2, 30", "1,2,30", "[1, 2, 30]"], [1, 2, 30]),
    (list[float], ["1.5, 2", "1.5,2"], [1.5, 2.0]),
    (list[int], ["", "[]"], []),
    (list[str], ["a b", '["a b"]'], ["a b"]),
    (list[date], ["Jan 3, 2027", "20270103"], [DAY]),
    (list[date] | None, ["2027-01-03, 3 Jan 2027"], [DAY, DAY]),
    (list[Reason], ["damaged, badly"], [Reason.DAMAGED]),
    (tuple[int, date], ["7, 2027/1/3"], (7, DAY)),
    (int | None, ["", "null", "None"], None),
    (str | None, [""], None),
    (str | None, ["null"], "null"),
    (bool | str, ["no"], False),
    (bool | str, ["not yet"], "not yet"),
    (str | int, ["12"], 12),
    (str | int, ['"007"'], "007"),
    (int | str, ['"1,000"'], "1,000"),
    (bool | str, ['"no"'], "no"),
    (str | None, ['"no"'], '"no"'),
    (date | str, ['"01/02/2027"'], "01/02/2027"),
    (str | Decimal, ["12.5"], Decimal("12.5")),
    (timedelta | str, ["Probably"], "Probably"),
    (timedelta | str, ["2 more reviews"], "2 more reviews"),
    (UUID | dict[str, int] | str, ["{name} is wrong"], "{name} is wrong"),
    (int | float, ["1.5"], 1.5),
    (int | date, ["20270103.0"], 20270103),
    (int | date, ["20271399"], 20271399),
    (date | str, ["3 Jan 2027"], DAY),
    (str | date, ['"3 Jan 2027"'], "3 Jan 2027"),
    (datetime | Decimal, ["15.30"], Decimal("15.3")),
    (datetime | Literal["never"], ["Never"], "never"),
    (datetime | Urgency, ["low", "10"], Urgency.LOW),
    (list[timedelta | Urgency], ["[10]"], [Urgency.LOW]),
    (datetime | str, ["20270103", "2027-01-03"], datetime(2027, 1, 3)),
    (time | timedelta, ["90m"], timedelta(minutes=90)),
]


@pytest.mark.parametrize(("kind", "texts", "meant"), SPELLINGS, ids=[row[1][0] for row in SPELLINGS])
def test_the_usual_spellings_are_accepted(kind: Any, texts: list[str], meant: object) -> None:
    for text in texts:
        assert_same(received(kind, text), meant)


REFUSALS = [
    (int, ["1.000"], "type 1000 if the dot separates thousands, or 1 if it is a decimal point$"),
    (int, ["1,250"], "type 1250 if the comma separates thousands$"),
    (float, ["1,250"], "type 1250 if .*, or 1.25 if"),
    (Decimal, ["-1,250"], "type -1250 if .*, or -1.25 if"),
    (Literal[1, 1000], ["1.000"], "type 1000 if .*, or 1 if"),
    (int | str, ["1,000", "1.000"], "type 1000 if .* as text, put it in double quotes$"),
    (int | str, ["12 345", "012345", "+12345"], "type 12345 for the number. .* double quotes$"),
    (pydantic.PositiveInt | str, ["-5"], "double quotes$"),
    (date | str, ["01/02/2027"], "type 2027-01-02 or 2027-02-01 .* double quotes$"),
    (date | str, ["31/02/2027"], "expected a date.* double quotes$"),
    (date | str, ['"2027-01-03"', '"2027"'], "cannot be passed as text"),
    (str | date, ["3 Jan 2027", "2027-01-03"], "lists text first.* double quotes$"),
    (date | int, ["20270103"], r"type 2027-01-03 for the date, or 20270103\.0 for the number$"),
    (list[int], ["100 200"], "as in 100, 200, or type 100200 for one number$"),
    (list[float], ["1,5"], r"as in 1, 5, or type 1\.5 for one number$"),
    (int, ["1.5", "1,00,0", "12abc", "true", ""], "expected an integer"),
    (float, ["nan", "inf", "$5", "5%", "1.2.3"], "expected a number"),
    (float, ["1e999", "1e-999"], "out of range"),
    (Decimal, ["NaN", "1__0"], "expected a number"),
    (date, ["01/02/2027", "2.1.2027"], "type 2027-01-02 or 2027-02-01"),
    (datetime, ["01/02/2027 09:00"], "type 2027-01-02 or 2027-02-01"),
    (date, ["0", "86400", "2027-02-30", "3/1/27", "3 Ju 2027", "tomorrow", "2027-01-03 09:00"], "such as 2027-01-31"),
    (datetime, ["15.30", "2027", "1798966800", "01022027", "2027-01-03 09:00 CET"], "such as 2027-01-31 15:30"),
    (datetime, ["2027-01-03 15.30", "2027-01-03 9"], "with a colon"),
    (datetime, ["2027-01-03 09:00-10:00"], "a single time"),
    (datetime | str, ["2027"], "type a date"),
    (pydantic.AwareDatetime, ["2027-01-03 09:00"], "expected a time zone"),
    (pydantic.NaiveDatetime, ["2027-01-03 09:00 UTC"], "expected no time zone"),
    (time, ["15.30", "1530", "9"], "with a colon, such as 15:30"),
    (time, ["09:00-10:00"], "a single time"),
    (time, ["25:00", "13 pm"], "such as 15:30"),
    (timedelta, ["90", "1:30", "01:30", "1.5"], "with units"),
    (timedelta, ["P1M", "1 month", "2y", "3M"], "vary in length"),
    (timedelta, ["1h 30", "1h 2h", "1,5h", "-1 day, 23:00:00"], "expected a duration"),
    (timedelta | str, ["15:30"], "with units.* add a word$"),
    (timedelta | time, ["3pm"], "read as a duration"),
    (UUID, ["1234"], "expected a UUID"),
    (list[int], ["1,000", "100,200", "100 200"], "a comma and a space"),
    (list[float], ["1,5"], "a comma and a space"),
    (list[str], ["alice, bob"], "JSON list"),
    (list[timedelta], ["0:00:00, 1 day, 0:00:00"], "JSON list"),
    (list[datetime], ['["20270103"]'], "0: expected a date"),
    (dict[date, int], ['{"0": 1}'], "expected a date"),
    (list[Decimal], ["[0.12345678901234567890123]"], "put it in quotes"),
    (int | date | None, ["soon"], "expected an integer, or a date"),
]


@pytest.mark.parametrize(("kind", "texts", "advice"), REFUSALS, ids=[row[1][0] for row in REFUSALS])
def test_ambiguous_or_invalid_text_is_refused_with_advice(kind: Any, texts: list[str], advice: str) -> None:
    for text in texts:
        with pytest.raises(InvalidAnswer, match=advice):
            form_of(kind).read({}, text)


def test_a_form_reads_each_field_and_names_the_ambiguous_one() -> None:
    typed = {"approve": ["No"], "usd": ["1.234,50"], "dueAt": [""], "reasons": [], "count": [" "]}
    assert form_of(Refund).optional == ["dueAt", "reasons", "count"]
    assert received(Refund, **typed) == Refund(approve=False, usd=Decimal("1234.5"), dueAt=None, reasons=[])
    with pytest.raises(InvalidAnswer, match=r"^usd: '1,000' is ambiguous"):
        received(Refund, **{**typed, "usd": ["1,000"]})
    with pytest.raises(InvalidAnswer, match=r"^usd: expected one answer"):
        received(Refund, **{**typed, "usd": ["1", "2"]})


@pytest.mark.parametrize(
    "kind", [Literal["Yes", True, "", "null", None, "a\x1bb", 2, "2"], bool | None, Urgency, Reason], ids=str
)
def test_each_option_selects_its_own_value(kind: Any) -> None:
    (field,) = form_of(kind).fields()
    values = [received(kind, answer=[option.label]) for option in field.options]
    expected = [True, False, None] if kind == bool | None else list(getattr(kind, "__args__", kind))
    assert repr(values) == repr(expected)
    assert repr(received(list[kind] | None, answer=[option.label for option in field.options])) == repr(expected)


def test_the_options_of_a_numeric_enum_show_their_names() -> None:
    (field,) = form_of(Urgency).fields()
    assert [(option.label, option.description) for option in field.options] == [("10", "LOW"), ("20", "HIGH")]


@pytest.mark.parametrize(
    ("schema", "text", "value"),
    [
        ({"type": ["integer", "null"]}, "1 000", 1000),
        ({"type": ["string", "null"], "format": "date"}, "null", None),
        ({"allOf": [{"type": "integer"}]}, "7", 7),
        ({"type": "array"}, f"{[0] * 60_000}", [0] * 60_000),
    ],
    ids=["types", "format", "allOf", "large"],
)
def test_schemas_that_pydantic_did_not_generate(schema: object, text: str, value: object) -> None:
    assert Form(json.dumps(schema).encode()).read({}, text) == value


# a borrower that runs 0.9 passes digits on unchanged

LOCAL = Annotated[datetime, pydantic.AfterValidator(lambda value: value.replace(year=2000))]


@pytest.mark.parametrize(
    ("kind", "data"),
    [
        *((datetime, text) for text in ("20270103", "15.30", "2027", "-1", "1798966800")),
        (date, "0"),
        (LOCAL, "2027"),
        (datetime | None, "2027"),
        (datetime | str, "2027"),
        (datetime | Decimal, "15.30"),
        (list[datetime], ["2027-01-03", "2027"]),
        (tuple[str, datetime], ["1", "2"]),
        (dict[date, int], {"0": 1}),
        (Refund, {"approve": True, "usd": "1", "dueAt": "2027", "reasons": []}),
        (Notice, {"at": "20270103"}),
        (int, 1e23),
        (float, 10**400),
    ],
    ids=lambda value: str(value)[:40],
)
def test_a_worker_refuses_digits_that_it_would_misread(kind: Any, data: object) -> None:
    with pytest.raises(InvalidValue):
        read_answer(data, kind)


def test_a_worker_accepts_digits_beside_a_date() -> None:
    refund = read_answer({"approve": True, "usd": "0", "dueAt": "1970-01-01T00:00Z", "reasons": []}, Refund)
    assert (refund.usd, refund.due) == (0, datetime(1970, 1, 1, tzinfo=UTC))
    assert read_answer({"at": "2027-01-03T09:00:00", "code": "7"}, Notice) == Notice(AT_NINE, "7")
    assert read_answer("2027", str | datetime) == "2027"


def test_a_worker_asks_again_instead_of_reading_a_time_in_1970() -> None:
    with pytest.raises(AssertionError, match="invalid: expected a date, such as 2027-01-31"):
        run_worker(lambda task: str(task.ask("When?", answer_type=datetime)), answers=["20270103"])


# fuzzing: Python's own formatting writes the text, and pydantic reads the borrower's answer


def spelled(values: st.SearchStrategy[Any], *styles: Any) -> st.SearchStrategy[tuple[Any, str]]:
    """Draw a value and one of its spellings. A style is a function or a format specification."""
    return st.builds(
        lambda value, style: (value, style(value) if callable(style) else format(value, style)),
        values,
        st.sampled_from(styles),
    )


def european(number: object) -> str:
    return f"{number:,}".translate(str.maketrans(",.", ".,"))


ZONES = st.none() | st.integers(-48, 56).map(lambda quarters: timezone(timedelta(minutes=15 * quarters)))
DATES = st.dates(date(1900, 1, 1), date(2999, 12, 31))
MINUTES = st.builds(time, st.integers(0, 23), st.integers(0, 59))
DATE_STYLES = ("%Y-%m-%d", "%Y%m%d", "%Y/%m/%d", "%d/%m/%Y", "%m/%d/%Y", "%d.%m.%Y", "%d %b %Y", "%B %d, %Y")
WRITTEN: dict[Any, st.SearchStrategy[tuple[Any, str]]] = {
    bool: spelled(st.booleans(), str, lambda value: "yes" if value else "no"),
    int: spelled(st.integers() | st.integers(-(10**7), 10**7), "", ",", "_", "+", european),
    float: spelled(st.floats(allow_nan=False, allow_infinity=False), "", ","),
    Decimal: spelled(st.decimals(-(10**20), 10**20, places=2) | st.decimals(0, 9999, places=3), "", ",", european),
    date: spelled(DATES, *DATE_STYLES),
    time: spelled(MINUTES, "%H:%M", "%I:%M %p", "%H.%M", "%H%M") | spelled(st.times(timezones=ZONES), str),
    datetime: spelled(st.builds(datetime.combine, DATES, MINUTES), *(f"{one} %I:%M %p" for one in DATE_STYLES))
    | spelled(st.datetimes(datetime(1900, 1, 1), timezones=ZONES), str, datetime.isoformat),
    timedelta: spelled(st.timedeltas(timedelta(days=-999), timedelta(days=999)), str)
    | spelled(
        st.integers(0, 10**6).map(lambda minutes: timedelta(minutes=minutes)),
        lambda value: f"{value.days}d {value.seconds // 3600}h {value.seconds // 60 % 60}m",
        lambda value: f"{value.seconds // 3600 + 24 * value.days}:{value.seconds // 60 % 60:02}",
    ),
    UUID: spelled(st.uuids(), str, lambda value: value.urn),
    Urgency: spelled(st.sampled_from(Urgency), lambda value: value.name.lower(), lambda value: str(value.value)),
}


@pytest.mark.long
@FUZZ
@given(st.data(), st.sampled_from(list(WRITTEN)), st.sampled_from(["alone", "optional", "list", "field"]))
def test_accepted_text_is_read_as_it_was_meant(data: st.DataObject, kind: Any, place: str) -> None:
    written = data.draw(st.lists(WRITTEN[kind], min_size=1, max_size=3 if place == "list" else 1))
    text, meant = ", ".join(text for _, text in written), [value for value, _ in written]
    try:
        if place == "list":
            values = received(list[kind], text)
        elif place == "field":
            model = dataclasses.make_dataclass("Model", [("a", kind), ("b", str)])
            values = [received(model, a=[text], b=["1"]).a]
        else:
            values = [received(kind | None if place == "optional" else kind, text)]
    except InvalidAnswer as error:
        values, is_negative_days = None, kind is timedelta and text.startswith("-")
        may_refuse = place == "list" or is_negative_days or "is ambiguous: type" in str(error)
    if values is None:
        assert may_refuse
    else:
        assert values == meant
        assert kind not in (time, datetime) or [one.utcoffset() for one in values] == [
            one.utcoffset() for one in meant
        ]


KINDS = st.sampled_from([*WRITTEN, str, type(None), Reason, Literal["a", 1], pydantic.AwareDatetime])
UNIONS = st.builds(lambda one, other: one | other, KINDS, KINDS)
TYPES = st.one_of(
    KINDS, UNIONS, (KINDS | UNIONS).map(lambda kind: list[kind]), KINDS.map(lambda kind: dict[str, kind])
)
TEXTS = st.one_of(
    *(one.map(lambda pair: pair[1]) for one in WRITTEN.values()),
    st.text("0123456789.,:-+ eTZPdhm", max_size=12),
    st.text(max_size=5),
)
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | TEXTS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=2), inner, max_size=2),
    max_leaves=4,
)


@pytest.mark.long
@FUZZ
@given(TYPES, st.lists(TEXTS, min_size=5, max_size=5))
def test_the_worker_accepts_whatever_text_the_borrower_accepts(kind: Any, texts: list[str]) -> None:
    for text in texts:
        try:
            value = received(kind, text)
        except InvalidAnswer:
            continue
        for one in value if isinstance(value, list) else [value]:
            assert not isinstance(one, date) or f"{one.year:04}" in text


@pytest.mark.long
@FUZZ
@given(TYPES, st.lists(JSON, min_size=5, max_size=5))
def test_pydantic_accepts_whatever_value_the_borrower_accepts(kind: Any, values: list[object]) -> None:
    for value in values:
        try:
            form_of(kind).checked(value)
        except InvalidAnswer:
            continue
        pydantic.TypeAdapter(kind).validate_json(json.dumps(value))


@pytest.mark.long
@FUZZ
@given(st.data(), st.sampled_from(list(WRITTEN)))
def test_the_borrower_accepts_whatever_pydantic_serializes(data: st.DataObject, kind: Any) -> None:
    value, _ = data.draw(WRITTEN[kind])
    sent = pydantic.TypeAdapter(kind).dump_python(value, mode="json")
    assert read_answer(form_of(kind).checked(sent), kind) == value


KEYWORDS = [
    *("type", "enum", "const", "anyOf", "oneOf", "allOf", "$ref", "$defs", "a", "properties", "required", "items"),
    *("prefixItems", "propertyNames", "format", "pattern", "minimum", "multipleOf", "minItems", "x-timezone"),
    "x-enum-varnames",
]
WORDS = ["string", "array", "object", "integer", "null", "date", "date-time", "decimal", "aware", "#/$defs/a", "a"]
PARTS = st.recursive(
    st.sampled_from(WORDS) | st.none() | st.booleans() | st.integers(-1, 2),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(KEYWORDS), inner, max_size=4),
    max_leaves=12,
)


@pytest.mark.long
@FUZZ
@given(st.dictionaries(st.sampled_from(KEYWORDS), PARTS, max_size=5), st.lists(TEXTS, max_size=2), JSON)
def test_a_malformed_schema_never_crashes_the_node(schema: object, texts: list[str], value: object) -> None:
    form = Form(json.dumps(schema).encode())
    assert set(form.optional) <= {field.name for field in form.fields()}
    for attempt in (lambda: form.read({form.fields()[0].name: texts}, None), lambda: form.checked(value)):
        with contextlib.suppress(InvalidAnswer):
            msgspec.json.encode(attempt())
