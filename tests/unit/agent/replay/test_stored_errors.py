"""A replay raises an exception that code cannot tell from the original, or fails the task if it could."""

from __future__ import annotations

import datetime
import enum
import io
import json
import pickle
import subprocess
import sys
import traceback
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from types import ModuleType
from typing import Annotated
from urllib.error import HTTPError
from zoneinfo import ZoneInfo

import httpx
import pydantic
import pytest

from zenmesh import TaskFailed
from zenmesh.agent import Failed, Task, agent
from zenmesh.agent.conversion.typed_json import InvalidValue
from zenmesh.agent.replay.stored_errors import describe_error, find_missing_class, rebuild_error
from zenmesh.codes import Code, Coded
from zenmesh.testing import run_worker


class Reason(enum.Enum):
    FUNDS = 1


@dataclass(frozen=True, slots=True)
class Card:
    digits: str
    expires: datetime.date


class Order(pydantic.BaseModel):
    cents: Annotated[int, pydantic.Field(gt=0)]

    @pydantic.field_validator("cents")
    @classmethod
    def _is_even(cls, cents: int) -> int:
        if cents % 2:
            raise ValueError("must be even")
        return cents


class Declined(Exception):
    def __init__(self, *, detail: object) -> None:
        super().__init__("declined")
        self.detail = detail

    def __str__(self) -> str:
        return f"declined: {self.detail}"


def raised(function, *args, **options) -> Exception:
    with pytest.raises(Exception) as caught:
        function(*args, **options)
    return caught.value


def replayed(error: Exception) -> Exception:
    return rebuild_error(json.loads(json.dumps(describe_error(error), allow_nan=False)), "pay", pytest.fail)


DETAILS = [(1, "a"), {1: {2.5}}, b"\xff", Decimal("1.10"), Reason.FUNDS, Path("/a"), 1 << 80, float("inf")]
DETAILS += [Card("42", datetime.date(2030, 1, 2)), Order(cents=2), datetime.timedelta(hours=1), None]


@pytest.mark.parametrize(
    ("error", "attributes"),
    [
        *((Declined(detail=detail), ["detail"]) for detail in DETAILS),
        (raised(open, "/no/such/file"), ["errno", "strerror", "filename"]),
        (raised(int, "many"), []),
        (raised({}.__getitem__, ("a", 1)), []),
        (subprocess.CalledProcessError(3, ["git"]), ["returncode", "cmd", "stdout"]),
        (Failed("busy", retry_after_s=3, retry=False), ["retry_after_s", "retry"]),
        (TaskFailed(Coded(Code.RUN_FAILED, "it failed"), "ab", None, "KeyError"), ["error_code", "error_type"]),
    ],
    ids=lambda value: type(getattr(value, "detail", value)).__name__,
)
def test_the_copy_has_the_same_class_text_and_attributes(error, attributes) -> None:
    copy = replayed(error)
    assert (type(copy), str(copy), copy.args) == (type(error), str(error), error.args)
    assert [repr(getattr(copy, name)) for name in attributes] == [repr(getattr(error, name)) for name in attributes]


def test_groups_and_causes_are_kept() -> None:
    inner = Declined(detail=1)
    inner.__cause__ = ConnectionResetError(104, "reset")
    declined, rest = replayed(ExceptionGroup("both", [inner, ExceptionGroup("more", [KeyError("a")])])).split(
        Declined
    )
    assert (declined.message, declined.exceptions[0].__cause__.errno) == ("both", 104)
    assert rest.exceptions[0].exceptions[0].args == ("a",)


@pytest.mark.parametrize("cents", ["many", -2, 3])
def test_a_validation_error_keeps_its_details(cents) -> None:
    copy = replayed(error := raised(Order, cents=cents))
    assert (type(copy), str(copy)) == (pydantic.ValidationError, str(error))
    assert copy.errors(include_context=False) == error.errors(include_context=False)


def test_a_response_is_kept_without_the_secrets_of_its_request() -> None:
    request = httpx.Request(
        "POST", "https://me:hunter2@api.test/v1?key=hunter2", headers={"Authorization": "hunter2"}
    )
    headers = {"Retry-After": "7", "Set-Cookie": "id=hunter2"}
    response = httpx.Response(429, headers=headers, json={"error": "slow down"}, request=request)
    error = httpx.HTTPStatusError("too many requests", request=request, response=response)
    copy = replayed(error)
    assert (type(copy), copy.response.status_code, copy.response.headers["retry-after"]) == (type(error), 429, "7")
    assert (copy.response.json(), copy.request.url) == ({"error": "slow down"}, "https://api.test/v1")
    assert "hunter2" not in json.dumps(describe_error(error))


def test_a_class_that_is_not_imported_becomes_its_base_class() -> None:
    stored = describe_error(KeyError("a"))
    stored["classes"].insert(0, ["removed.module", "NoSuchKey"])
    copy = rebuild_error(stored, "pay", pytest.fail)
    assert (isinstance(copy, KeyError), type(copy).__name__, str(copy)) == (True, "NoSuchKey", "'a'")


@pytest.mark.parametrize("name", [["builtins", "SystemExit"], ["subprocess", "Popen"], ["os", "system"]])
def test_stored_data_cannot_create_other_objects(name) -> None:
    stored = {"classes": [name], "text": "", "state": {"detail": {"record": [name, {"dict": []}]}}}
    copy = rebuild_error(stored, "pay", lambda failure: None)
    assert type(copy).__bases__ == (Exception,)
    assert "'detail'" in str(raised(getattr, copy, "detail"))


def test_a_class_that_the_worker_defines_is_caught_in_a_replay() -> None:
    def worker(task: Task) -> object:
        class Full(Exception):
            pass

        def book() -> None:
            raise Full

        with pytest.raises(Full):
            task.step("book", book)
        return task.ask("Continue?")

    assert run_worker(worker, answers=["yes"]).step_calls == ["book"]


@pytest.mark.parametrize("detail", [object(), "x" * 300_000, "\ud800"], ids=["opaque", "large", "surrogate"])
@pytest.mark.parametrize("is_read", [False, True])
def test_reading_a_lost_attribute_fails_the_task_even_if_the_error_is_caught(detail, is_read) -> None:
    def pay() -> None:
        raise Declined(detail=detail)

    def worker(task: Task) -> object:
        try:
            task.step("pay", pay)
        except Declined as error:
            task.ask(f"Continue after {str(error)[:8]}?")
            with suppress(Exception):
                return is_read and bool(getattr(error, "detail", None))

    run = run_worker(agent(on_warning="warn")(worker), answers=["yes"], allow=Failed)
    assert ("'detail' of the Declined that step 'pay' raised" in str(run.error)) == is_read


def seen_twice(action, observe) -> list:
    """Return what `observe` makes of the exception of `action`, in the first attempt and in a replay."""
    seen = []

    def worker(task: Task) -> None:
        try:
            raise KeyError("outside")
        except KeyError:
            try:
                task.step("act", action, retries=1)
            except Exception as error:
                seen.append(observe(error))
        task.ask("Go on?")

    run_worker(worker, answers=["yes"])
    return seen


def throw(error: Exception) -> None:
    raise error


def test_the_context_of_an_exception_is_kept() -> None:
    def pay() -> None:
        try:
            raise ConnectionResetError
        except OSError:
            raise RuntimeError("no payment")  # noqa: B904

    seen = seen_twice(pay, lambda error: (type(error.__context__), type(error.__context__.__context__)))
    assert seen == [(ConnectionResetError, KeyError)] * 2


def test_a_time_keeps_its_zone() -> None:
    error = Declined(detail=datetime.datetime(2027, 3, 27, 9, tzinfo=ZoneInfo("Europe/Berlin")))
    seen = seen_twice(lambda: throw(error), lambda error: str(error.detail + datetime.timedelta(days=1)))
    assert seen == ["2027-03-28 09:00:00+02:00"] * 2


def test_a_response_keeps_its_reason() -> None:
    error = Declined(detail=httpx.Response(402, extensions={"reason_phrase": b"Card Expired"}))
    assert seen_twice(lambda: throw(error), lambda error: error.detail.reason_phrase) == ["Card Expired"] * 2


def test_an_exception_that_forwards_to_a_lost_attribute_can_be_printed_but_not_read() -> None:
    def get() -> None:
        raise HTTPError("/", 503, "busy", {}, io.BytesIO(b"later"))

    assert seen_twice(get, lambda error: traceback.format_exception_only(error)[0][-10:]) == ["503: busy\n"] * 2
    with pytest.raises(Failed, match="attribute 'read'"):
        seen_twice(get, lambda error: error.read())


def test_a_class_that_no_longer_exists_is_reported() -> None:
    stored = describe_error(Declined(detail=1))
    stored["classes"][0][1] = "Renamed"
    assert (find_missing_class(stored), find_missing_class(describe_error(KeyError()))) == (f"{__name__}.Renamed", "")


def test_invalid_value_keeps_the_name_that_earlier_releases_store() -> None:
    classes = [["zenmesh.agent.values", "InvalidValue"], ["builtins", "ValueError"], ["builtins", "Exception"]]
    stored = {"classes": classes, "text": "bad", "state": {"args": {"tuple": ["bad"]}}}
    error = rebuild_error(stored, "step", pytest.fail)
    assert type(error) is InvalidValue
    assert find_missing_class(stored) == ""
    assert describe_error(error) == stored
    assert type(pickle.loads(pickle.dumps(error))) is InvalidValue


@dataclass
class Settings:
    key: str = field(repr=False)


class Login(pydantic.BaseModel, hide_input_in_errors=True):
    region: str
    password: str


class BadSettings(json.JSONDecodeError):
    def __init__(self, text: str) -> None:
        super().__init__("no region", text, 1)
        self.section = "billing"


@dataclass
class RunErrorDetails:
    context: Settings


def fail_in_a_framework(**attributes: object) -> Exception:
    error = type("RunFailed", (Exception,), {"__module__": "zenmesh.agent"})()  # its errors are stored like theirs
    vars(error).update(attributes)
    return error


def fail_in_a_library(status: int | None = None, **attributes: object) -> Exception:
    error = ConnectionError("it failed")
    vars(error).update(attributes, **({"status_code": status} if status else {}))
    return error


PRIVATE = [
    (raised(json.loads, '{"password": "hunter2",}'), ["msg", "pos", "lineno", "args"], "doc"),
    (BadSettings("hunter2"), ["section", "pos"], "doc"),
    (raised(getattr, Settings("hunter2"), "typo"), ["name", "args"], "obj"),
    (raised(b"hunter2\xff".decode), ["encoding", "start", "reason"], "object"),
    (raised(compile, "hunter2 +", "name", "exec"), ["lineno", "filename"], "text"),
    (subprocess.CalledProcessError(3, ["env"], stderr="hunter2"), ["returncode", "cmd"], "stderr"),
    (LookupError(Settings("hunter2")), [], "args"),
    (fail_in_a_library(params=("hunter2",), pgcode="23505"), ["pgcode"], "params"),
    (fail_in_a_library(body={"password": "hunter2"}), [], "body"),
    (fail_in_a_library(429, body={"error": "slow"}, sent="hunter2"), ["status_code", "body"], "sent"),
    (fail_in_a_framework(run_data=RunErrorDetails(Settings("hunter2")), turn=[3]), ["turn"], "run_data"),
]


@pytest.mark.parametrize(("error", "kept", "lost"), PRIVATE, ids=[case[2] for case in PRIVATE])
def test_what_a_library_attaches_is_not_stored_and_reading_it_fails_the_task(error, kept, lost) -> None:
    stored, failures = json.dumps(describe_error(error)), []
    assert not any(text in stored for text in ("hunter2", "aHVudGVy"))  # also in base64
    copy = rebuild_error(json.loads(stored), "pay", failures.append)
    assert (isinstance(copy, type(error)), type(copy) in {type(error)}, str(copy)) == (True, True, str(error))
    assert [getattr(copy, name) for name in kept] == [getattr(error, name) for name in kept]
    assert type(error).__name__ in "".join(traceback.format_exception(copy))
    with suppress(Failed):
        assert repr(copy) == repr(error)
    assert len(failures) == (lost in ("object", "text", "args"))  # `repr` shows these
    assert f"attribute {lost!r}" in str(raised(getattr, copy, lost, None))
    assert isinstance(raised(lambda: vars(copy)), Failed)


@pytest.mark.parametrize(
    "read",
    [
        lambda error: type(error.errors()[0]["input"]),
        lambda error: error.errors()[0].get("input"),
        lambda error: isinstance(dict(error.errors()[0])["input"], dict),
        lambda error: str(error.errors()),
        lambda error: json.dumps(error.errors()),
        lambda error: error.json(),
    ],
)
def test_the_input_of_a_validation_error_is_stored_only_if_its_message_shows_it(read) -> None:
    stored = describe_error(error := raised(Login, password="hunter2"))
    assert "hunter2" not in json.dumps(stored)
    copy = rebuild_error(stored, "pay", (failures := []).append)
    assert (str(copy), repr(copy), copy.errors()[0]["loc"]) == (str(error), repr(error), ("region",))
    assert copy.errors(include_input=False) == error.errors(include_input=False)
    assert (copy.json(include_input=False), failures) == (error.json(include_input=False), [])
    assert [raised(read, copy)] == failures[-1:]


def test_a_validation_error_with_several_hidden_inputs_is_replayed() -> None:
    copy = replayed(error := raised(Login, token="hunter2"))
    assert (str(copy), copy.errors(include_input=False)) == (str(error), error.errors(include_input=False))


def test_a_frameworks_copy_of_the_response_headers_has_no_cookies() -> None:
    error = fail_in_a_framework(headers={"Set-Cookie": "hunter2", "retry-after": "3"})
    assert replayed(error).headers == {"retry-after": "3"}


@pytest.mark.parametrize("file", ["vendor.py", "vendor/__init__.py", "mine.py"])
def test_a_library_is_recognized_in_any_directory_that_pip_installed_it_in(file, tmp_path, monkeypatch) -> None:
    name = tmp_path.name
    (record := tmp_path / "vendor-1.dist-info" / "RECORD").parent.mkdir()
    record.write_text(f"{name}.py,,\n{name}/__init__.py,,\n" * (file != "mine.py"))
    monkeypatch.setitem(sys.modules, name, module := ModuleType(name))
    module.__file__ = str(tmp_path / file.replace("vendor", name).replace("mine", name))
    error = type("Refused", (Exception,), {"__module__": name})()
    error.params = ["hunter2"]
    assert ("hunter2" in json.dumps(describe_error(error))) == (file == "mine.py")


def is_bad_json(error: Exception) -> bool:
    return type(error) is json.JSONDecodeError


def parse_and_compare(task: Task) -> object:
    try:
        task.step("parse", json.loads, "{secret")
    except ValueError as error:
        task.ask("Continue?")
        return type(error) is not json.JSONDecodeError


async def parse_and_classify(task: Task) -> object:
    try:
        await task.step_async("parse", json.loads, "{secret")
    except ValueError as error:
        await task.ask_async("Continue?")
        return is_bad_json(error)


@pytest.mark.parametrize("worker", [parse_and_compare, parse_and_classify])
def test_a_replay_fails_if_the_program_would_tell_the_copy_from_its_class(worker) -> None:
    assert "Use `isinstance`" in str(run_worker(worker, answers=["yes"], allow=Failed).error)
