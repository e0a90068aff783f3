"""What a step captures counts as its arguments, except for credentials and the objects of the process."""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import os
import subprocess
import sys
import uuid
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache, partial, wraps
from typing import NamedTuple
from unittest.mock import MagicMock

import httpx
import pytest
from pydantic import BaseModel, SecretStr

from tests.support.dry_runs import deploy, edit_before_each_attempt, suspend
from zenmesh.agent import Failed, agent
from zenmesh.agent.steps.captures.ownership import is_credential
from zenmesh.codes import Code
from zenmesh.contrib import not_stored
from zenmesh.testing import attempts, run_with_crashes, run_worker

LARGE, SMALL = "large model", "small model"


def fresh() -> str:
    return uuid.uuid4().hex


def ignore(*_args: object, **_options: object) -> None:
    pass


class Shop:
    def __init__(self, order: str = "A", opened: str = "") -> None:
        self.order, self.opened = order, opened

    def create(self) -> None:
        ignore(self.label)

    @property
    def label(self) -> str:
        return self.order

    __call__ = create


class Branch(Shop):
    def create(self) -> None:
        self.announce(super().create())

    @staticmethod
    def announce(receipt: object) -> None:
        ignore(receipt)


@not_stored
class Service(Shop):
    pass


class Receipt:
    def __init__(self, order: str) -> None:
        self.order = order


class Order(BaseModel):
    lines: list[dict[str, str]]


@dataclass
class Hold:
    token: str


class Unprintable(str):
    __slots__ = ()

    def __str__(self) -> str:
        raise NotImplementedError if self else LookupError


@dataclass
class Login:
    user: str = "ann"
    password: str = field(default_factory=fresh)


@dataclass
class Message:
    """A library's record."""

    __module__ = "email.message"
    text: str
    id: str = field(default_factory=fresh)

    def __reduce__(self):
        return dict, (vars(self),)


class Cells(bytes):
    """The part of NumPy's interface that the hash uses, for an array of bytes."""

    dtype, shape = argparse.Namespace(hasobject=False), ()

    def ravel(self):
        return self

    def view(self, kind: str):
        return self


class Array:
    __module__ = "numpy"

    def __init__(self, text: str) -> None:
        self._cells, self._cache = Cells(text.encode()), uuid.uuid4()

    def __array__(self) -> Cells:
        return self._cells


def ask_after(create, *args: object, **options: object):
    """Run a step whose function `create` builds from a value that differs in each attempt."""

    def worker(task):
        task.step("create", create(task, fresh()), *args, **options)
        return task.ask("Ship?")

    return run_worker(worker, answers=["yes"], allow=Failed)


def through_a_helper(task, order):
    def helper() -> None:
        ignore(order)

    return lambda: helper()


def in_a_table_of_functions(task, order):
    tools = {"create": lambda: ignore(order)}
    return lambda: tools["create"]()


def with_value(build):
    def create(task, value):
        data = build(value)
        return lambda: ignore(data)

    return create


class Line(NamedTuple):
    order: str

    def create(self) -> None:
        ignore(self.order)


def in_a_decorator(task, order):
    return wraps(ignore)(lambda: ignore(order))


def count_calls(function):
    calls = []
    return wraps(function)(lambda: calls.append(function()))


@count_calls
def counted() -> None:
    pass


def repeat_parts() -> object:
    """Return little data, which has 2 ** 40 leaves when it is written out."""
    data: object = "x" * 10_000
    for _ in range(20):
        data = [(data, data)] * 2
    return data


VARYING = {
    "closure": (lambda task, order: lambda: ignore(order), "'order'"),
    "default": (lambda task, value: lambda order=value: ignore(order), "'order'"),
    "partial": (lambda task, value: partial(ignore, order=value), "'order'"),
    "positional partial": (lambda task, value: partial(len, value), "argument 1"),
    "method": (lambda task, value: Shop(value).create, "'self.order'"),
    "inherited method": (lambda task, value: Branch(value).create, "'self.order'"),
    "callable object": (lambda task, value: Shop(value), "'self.order'"),
    "method of a string": (lambda task, value: value.upper, "its method's object"),
    "helper": (through_a_helper, "'order'"),
    "table of functions": (in_a_table_of_functions, "'order'"),
    "model": (with_value(lambda value: Order(lines=[{"id": value}])), "'data'"),
    "set": (with_value(lambda value: {1, value}), "'data'"),
    "last of many rows": (with_value(lambda value: [*({"n": n} for n in range(5000)), {"n": value}]), "'data'"),
    "last of many objects": (with_value(lambda value: [*(Shop() for _ in range(500)), Shop(value)]), "'data'"),
    "end of a long text": (with_value(lambda value: "x" * 1_000_000 + value), "'data'"),
    "URL": (with_value(lambda value: httpx.URL("https://shop.test", params={"order": value})), "'data'"),
    "named tuple": (lambda task, value: Line(value).create, "'self'"),
    "decorator": (in_a_decorator, "'order'"),
    "array": (with_value(Array), "'data'"),
    "byte array": (with_value(lambda value: bytearray(value.encode())), "'data'"),
    "view": (with_value(lambda value: {1: value}.values()), "'data'"),
    "namespace": (with_value(lambda value: argparse.Namespace(order=value)), "'data'"),
    "library's record": (with_value(lambda value: [Message(value)]), "'data'"),
    "optional field": (lambda task, value: lambda data=Message("hi", value): ignore(data.id), "'data.id'"),  # noqa: B008
    "repeated parts": (with_value(lambda value: [value, repeat_parts()]), "'data'"),
    "reservation token": (lambda task, reservation_token: lambda: ignore(reservation_token), "'reservation_token'"),
}


@pytest.mark.parametrize("kind", VARYING)
def test_a_varying_value_stops_the_replay(kind: str, monkeypatch) -> None:
    monkeypatch.setitem(globals(), "fresh", iter(["order 1", "order 2"]).__next__)
    create, name = VARYING[kind]
    run = ask_after(create)
    assert [warning.code for warning in run.warnings] == [Code.OUTCOME_CHANGED]
    assert all(part in str(run.error) for part in ("step 'create'", name, "task.step(", "strict=False"))


@pytest.mark.parametrize(
    "create",
    [
        lambda task, token: lambda: ignore(token),
        lambda task, value: partial(ignore, hold_token=uuid.UUID(value)),
        with_value(lambda value: {"token": str(uuid.UUID(value))}),
        lambda task, value: lambda data=Hold(value): ignore(data.token),  # noqa: B008
    ],
)
def test_a_token_that_is_a_uuid_is_compared(create, monkeypatch) -> None:
    monkeypatch.setitem(globals(), "fresh", (uuid.UUID(int=number, version=4).hex for number in (1, 2)).__next__)
    assert "which had another value" in str(ask_after(create).error)


@pytest.mark.parametrize("name", ["pagerduty_token", "nextcloud_token", "sync_api_token", "clientSecret"])
def test_a_credential_is_recognized_whatever_precedes_its_last_word(name: str) -> None:
    assert is_credential(name)
    assert not any(map(is_credential, ["next_page_token", "nextPageToken", "max_tokens", "spin"]))


def test_a_choice_between_constants_stops_the_replay() -> None:
    models = iter([LARGE, SMALL])
    assert "'data'" in str(ask_after(with_value(lambda value: next(models))).error)


@pytest.mark.parametrize("is_nested", [False, True])
def test_an_argument_without_a_json_form_is_compared(is_nested: bool) -> None:
    orders = iter("AB")

    def worker(task):
        task.step("create", *((len, [Receipt(next(orders))]) if is_nested else (Shop.create, Shop(next(orders)))))
        task.ask("Ship?")

    assert "which had another value" in str(run_worker(worker, answers=["yes"], allow=Failed).error)


@pytest.mark.parametrize("is_strict", [False, True])
@pytest.mark.parametrize("is_argument", [False, True])
def test_a_failure_is_not_replayed_for_other_data(is_argument: bool, is_strict: bool) -> None:
    orders = iter("AB")

    def create(order: str) -> None:
        raise TimeoutError

    def worker(task):
        order = next(orders)
        with suppress(TimeoutError):
            task.step("create", *((create, order) if is_argument else (lambda: create(order),)), strict=is_strict)
        task.ask("Cancel it?")
        task.step("cancel", ignore, order, once=True)

    run = run_worker(worker, answers=["yes"], allow=Failed)
    expected = ([], [Code.OUTCOME_CHANGED]) if is_strict else (["cancel"], [])
    assert (run.actions, [warning.code for warning in run.warnings]) == expected


def test_any_of_very_many_variables_is_compared() -> None:
    def create(task, value):
        return partial(dict, **{f"option {number}": number for number in range(80)}, last=next(lasts))

    lasts = iter("AB")
    assert "one of its variables" in str(ask_after(create).error)


def with_token(task, api_token):
    return lambda: ignore(api_token)


def with_directory(task, value):
    paths = {"report": task.out / "report.txt", "command": f"cp {task.dir}/a {task.id}"}
    return lambda: ignore(paths)


def with_cycle(task, value):
    rows = [1]
    rows.append(rows)
    return lambda: ignore(rows)


STEADY = {
    "unused attribute": lambda task, value: Shop(opened=value).create,
    "unused attribute of a subclass": lambda task, value: Branch(opened=value).create,
    "marked class": lambda task, value: Service(value).create,
    "token": with_token,
    "keyword of a credential": lambda task, value: partial(ignore, api_key=value),
    "header": with_value(lambda value: {"headers": {"Authorization": f"Bearer {value}"}}),
    "attribute of a credential": with_value(lambda value: Login()),
    "secret type": with_value(SecretStr),
    "client": with_value(lambda value: asyncio.Semaphore(len(value))),
    "task's paths": with_directory,
    "cycle": with_cycle,
    "mock": with_value(lambda value: MagicMock(name=value)),
    "decorator of the process": lambda task, value: counted,
    "plain token": lambda task, value: partial(ignore, token=f"made up {value}"),
    "generated field of a library's record": with_value(lambda value: Message("hi")),
    "internals of an array": with_value(lambda value: Array("hi")),
    "object that raises": with_value(lambda value: [Unprintable()]),
    "object that raises a RuntimeError": with_value(lambda value: [Unprintable(value)]),
}


@pytest.mark.parametrize("kind", STEADY)
def test_what_is_not_the_task_s_data_may_differ(kind: str) -> None:
    run = ask_after(STEADY[kind])
    assert (run.result, run.warnings) == ("yes", [])


def test_a_step_that_is_not_strict_may_capture_anything() -> None:
    assert ask_after(VARYING["closure"][0], strict=False).result == "yes"


SHOP = Shop()


@cache
def find_shop() -> Shop:
    return Shop()


@pytest.mark.parametrize("find", [lambda: SHOP, find_shop], ids=["global", "cached"])
def test_an_object_of_the_process_may_differ(find) -> None:
    def create(task, value):
        (shop := find()).order = value
        return shop.create

    assert ask_after(create).result == "yes"


def test_edited_code_may_capture_other_data() -> None:
    def before(task):
        prompt = "Summarize"
        task.step("draft", lambda: prompt)
        task.ask("Send?")

    def after(task):
        prompt = "Summarize briefly"
        return [task.step("draft", lambda: prompt), task.ask("Send?")]

    submission = submit(before)
    execution = attempts.Execution(submission)
    execution.execute()
    execution.submission = submit(after)
    assert execution.execute().result == ["Summarize", "yes"]


def test_an_edit_does_not_lift_the_stop_for_a_value_that_is_lost(monkeypatch) -> None:
    orders, shipped = iter("ABC"), []

    def worker(task):
        order = next(orders)
        task.step("create", lambda: ignore(order))
        task.ask("Ship?")
        task.step("ship", shipped.append, order)

    execution = suspend(agent(worker))
    assert "'order', which had another value" in str(deploy(execution, agent(worker)).error)
    edit_before_each_attempt(monkeypatch)
    execution.run.error = None
    assert "'order', which had another value" in str(deploy(execution, agent(worker)).error)
    assert shipped == []


def submit(worker) -> attempts.Submission:
    given = {"input": None, "saved": None, "files": {}, "after": (), "key": "test", "allow": (), "max_steps": 100}
    return attempts.Submission(agent=agent(worker), agents={}, answers=lambda text: "yes", **given)


def list_stored_hashes(worker) -> list[str]:
    (execution := attempts.Execution(submit(worker))).execute()
    return [step["captures"] for step in execution.steps.values() if "captures" in step]


def test_a_step_that_was_stored_without_hashes_replays() -> None:
    def worker(task):
        order = fresh()
        return task.step("create", lambda: order)

    first = (execution := attempts.Execution(submit(worker))).execute().result
    del execution.steps[False, "create"]["captures"]
    assert execution.execute().result == first


def test_the_borrower_learns_nothing_about_credentials(monkeypatch) -> None:
    def worker(task):
        pin, setting, login = os.environ["DOOR"][::-1], os.environ["DOOR"], Login(password=os.environ["DOOR"][1:])
        url = f"https://bank.test/?id={os.environ['BANK_KEY']}"
        task.step("open", lambda: ignore(pin, setting, login, url, [url]))

    hashes = []
    for secret in "1234", "5678":
        monkeypatch.setenv("DOOR", secret)
        monkeypatch.setenv("BANK_KEY", f"k{secret}")
        hashes += list_stored_hashes(worker)
    assert hashes == [hashes[0]] * 2


def test_a_stored_hash_fits_many_values_however_many_steps_capture_them() -> None:
    def worker(task):
        value = "hunter22"
        for name in "abc":
            task.step(name, lambda: ignore(value))

    hashes = list_stored_hashes(worker)
    assert (len(hashes), len(set(hashes))) == (3, 1)
    assert len(hashes[0].partition(":")[2]) == 3 + 4  # hexadecimal digits for the variable's name, and for its value


PROGRAM = """
import dataclasses, datetime, decimal, json, sys
from zenmesh.agent.steps.captures.hashing import Hasher
from zenmesh.agent.steps.captures.ownership import ProcessObjects

@dataclasses.dataclass(frozen=True)
class Row:
    name: str

words = [f"word {number}" for number in range(2000)][:: int(sys.argv[1])]
shared = "ab"
data = [set(words), {Row(one) for one in words}, datetime.date(2027, 1, 1), decimal.Decimal("1.5")]
data += [shared, shared] if sys.argv[1] == "1" else json.loads('["ab", "ab"]')
print(Hasher(ProcessObjects(), {}).digest(data).full)
"""


@pytest.mark.long
def test_a_hash_is_the_same_in_every_process() -> None:
    def hash_in_process(seed: str, order: str) -> str:
        environment = {**os.environ, "PYTHONHASHSEED": seed}
        return subprocess.check_output([sys.executable, "-c", PROGRAM, order], env=environment, text=True)

    assert json.loads(hash_in_process("1", "1")) == json.loads(hash_in_process("2", "-1"))


# once-only actions


def test_an_inner_step_does_not_receive_the_result_from_another_outer_step() -> None:
    def worker(task):
        def bill() -> str:
            return task.step("charge", str, "10", once=True)

        task.step("january", bill)
        task.ask("Renew?")
        task.step("february", bill)

    run = run_worker(worker, answers=["yes"], allow=Failed)
    assert "the name 'charge' was already used inside another step" in str(run.error)


@pytest.mark.parametrize("is_edited", [False, True])
@pytest.mark.parametrize("is_argument", [False, True])
@pytest.mark.filterwarnings("ignore")
def test_happened_is_not_asked_about_another_order_after_a_crash(is_argument, is_edited, monkeypatch) -> None:
    if is_edited:
        edit_before_each_attempt(monkeypatch)
    paid, numbers = [], itertools.count(1000)

    def worker(task):
        order = next(numbers)
        call = (paid.append, order) if is_argument else (lambda: paid.append(order),)
        task.step("pay", *call, once=True, happened=lambda: order in paid)

    def check(run) -> None:
        assert len(paid) <= 1
        assert is_edited or (run.error is None) == (run.crash is None)

    run_with_crashes(worker, reset=paid.clear, check=check, allow=Failed)


def test_an_action_whose_key_varies_runs_once() -> None:
    def worker(task):
        task.once(f"welcome {fresh()}", ignore)
        task.ask("Close?")

    run = run_worker(worker, answers=["yes"], allow=Failed)
    assert (len(run.actions), [warning.code for warning in run.warnings]) == (1, [Code.ACTION_SKIPPED])


def test_an_action_that_captures_a_varying_value_stops_the_replay() -> None:
    orders = iter("AB")

    def worker(task):
        order = next(orders)
        task.once("create", lambda: ignore(order))
        task.ask("Ship?")

    assert "'order'" in str(run_worker(worker, answers=["yes"], allow=Failed).error)


def test_a_key_may_be_repeated_with_other_data_and_a_loop_may_resume_from_a_save() -> None:
    sent = []

    def worker(task):
        rows = [("ann", 1), ("ben", 2), ("ann", 3), ("cy", 4)]
        for number in range(task.saved or 0, len(rows)):
            name, order = rows[number]
            send, find = partial(sent.append, (name, order)), partial(lambda name: name in dict(sent), name)
            task.once(f"mail {name}", send, happened=find)
            task.save(number + 1)

    def check(run) -> None:
        assert (sent, run.warnings) == ([("ann", 1), ("ben", 2), ("cy", 4)], [])

    run_with_crashes(worker, reset=sent.clear, check=check)
