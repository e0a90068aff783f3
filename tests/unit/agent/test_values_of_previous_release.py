"""The steps and calls that 0.11 has stored are still recognized. The hashes here were computed by 0.11."""

import math
from collections import deque
from copy import deepcopy
from datetime import datetime, timedelta
from decimal import Decimal
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, Field, SecretStr

from zenmesh.agent import agent
from zenmesh.agent.conversion.round_trip import Use, decode, encode
from zenmesh.agent.steps.calls import Call, describe_input
from zenmesh.agent.steps.step_inspection import hash_arguments
from zenmesh.agent.steps.step_results import load_result
from zenmesh.agent_contract import NEEDS_CURRENT_RELEASE
from zenmesh.testing import attempts, run_worker


class Change(BaseModel):
    name: str | None = None
    email: str | None = None
    limit: int = 10
    id: UUID = Field(default_factory=lambda: UUID(int=7))


class Payment(BaseModel):
    usd: int


class Refund(Payment):
    reason: str = "broken"


class Order(BaseModel):
    payment: Payment


CHANGE_DATA = {"name": "Anna", "email": None, "limit": 10, "id": "00000000-0000-0000-0000-000000000007"}
MORNING = datetime(2027, 3, 27, 9, tzinfo=ZoneInfo("Europe/Berlin"))


def received(value, annotation):
    data, hints = encode(value, Use.SENT)
    return decode(data, annotation, hints)


@pytest.mark.parametrize(
    ("argument", "expected"),
    [
        (SecretStr("x"), "054ac409ab522f88076c7a2ac8144a0c"),
        (MORNING, "e5fe426ecb6269f86691f2f3b3f4b6f3"),
        (received(MORNING, datetime), "e5fe426ecb6269f86691f2f3b3f4b6f3"),
        ({7: 10}, "2b9e255c533afae1eb1994a8d91a16fe"),
        (math.inf, "10058b8cd98a02ff73d5cd3092bb44f0"),
        (b"a,b", "0ee92a581e24b13e769ce6862208443c"),
        (Order(payment=Refund(usd=5)), "af919976d2e8f23c1fbd3a4331e0b8ce"),
        (received(Change(name="Anna"), Change), "2a6404e95305db49eae82911552d7769"),
        (deque([Order(payment=Refund(usd=5)), SecretStr("x")]), "80ea4d5e6f6638838cdc734df8bba590"),
        ((Decimal("1.10"), timedelta(days=1)), "7ec3a3db674302fdb41746dd58c6d36b"),
    ],
)
def test_argument_has_the_same_hash_even_if_it_could_not_be_stored(argument, expected):
    assert hash_arguments((argument,)) == expected


@pytest.mark.parametrize(
    ("change", "name"),
    [
        (Change(name="Anna"), "40a2a3cb6c2d3157b29c774806370ce0"),  # the name omits an ID that each attempt generates
        (received(Change(name="Anna"), Change), "0cea021afa1f99e28d696f7c2b74edec"),
        (deepcopy(received(Change(name="Anna"), Change)).model_copy(), "0cea021afa1f99e28d696f7c2b74edec"),
    ],
)
def test_call_has_the_same_input_and_name(change, name):
    value, *hashes = describe_input(Call("other", change, None, None, (), 0, None, None, None))
    assert (value.data, hashes) == (CHANGE_DATA, ["ae33c34b667fe84d0a3e364a3d7efb24", name])


def test_stored_result_is_read_as_its_first_attempt_received_it():
    change = load_result("step", CHANGE_DATA, "", Change)
    assert change.model_fields_set == CHANGE_DATA.keys()
    assert load_result("step", {"usd": 5, "reason": "broken"}, "", Payment) == Payment(usd=5)


def is_kept_from_previous_release(work, **options):
    execution = attempts.Execution(
        attempts.Submission(
            **{"input": {}, "saved": None, "files": {}, "after": (), "key": "test", "max_steps": 10, "agents": {}}
            | {"agent": agent(work), "allow": (), **options}
        )
    )
    execution.execute()
    return (False, NEEDS_CURRENT_RELEASE) in execution.steps


@pytest.mark.parametrize(("change", "has_hints"), [(Change(name="Anna"), True), (Change(**CHANGE_DATA), False)])
def test_progress_that_depends_on_hints_does_not_continue_on_the_previous_release(change, has_hints):
    def with_step(task, value: Change):
        task.step("a", lambda: 1)

    def with_action(task, value: Change):
        task.once("a", lambda: None)

    def with_save(task, value: Change):
        task.save(1)

    def without_progress(task, value: Change):
        pass

    kept = [is_kept_from_previous_release(one, input=change) for one in (with_step, with_action, with_save)]
    kept += [
        is_kept_from_previous_release(lambda task: task.step("a", lambda: change, result_type=Change).name),
        is_kept_from_previous_release(lambda task: task.ask("?", answer_type=Change).name, answers=[change]),
        is_kept_from_previous_release(
            lambda task: task.receive("m", message_type=Change).name, messages={"m": [change]}
        ),
        is_kept_from_previous_release(
            lambda task: task.call_sync("b", 1, result_type=Change).name, agents={"b": lambda value: change}
        ),
    ]
    assert kept == [has_hints] * 7
    assert not is_kept_from_previous_release(without_progress, input=change)


def test_task_that_the_previous_release_has_run_ignores_the_hints_of_its_answers():
    def work(task):
        task._context.input_hints = None
        return sorted(task.ask("Which?", answer_type=Change).model_fields_set)

    assert run_worker(work, answers=[Change(name="Anna")]).result == sorted(CHANGE_DATA)
