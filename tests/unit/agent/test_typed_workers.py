"""A worker's second parameter and return annotation define its input, its result and its schema."""

from __future__ import annotations

import inspect
from dataclasses import dataclass
from functools import partial, wraps
from typing import TYPE_CHECKING

import pytest
from pydantic import BaseModel

import zenmesh.agent
from zenmesh.agent import InvalidInput, agent
from zenmesh.agent.typed_function import describe_function
from zenmesh.agent.values import InvalidValue
from zenmesh.testing import run_with_crashes, run_worker

if TYPE_CHECKING:
    from zenmesh.agent import Task


@agent()
def defined_before_its_types(task: Task, ticket: Ticket) -> Reply:
    """Answer a ticket.

    In detail.
    """
    task.save(ticket.id)
    return Reply(f"#{ticket.id} from {task.caller}")


class Ticket(BaseModel):
    id: int


@dataclass
class Reply:
    text: str


def answer(task: Task, ticket: Ticket, prefix: str = "#") -> Reply:
    return Reply(f"{prefix}{ticket.id}")


async def answer_async(task: Task, ticket: Ticket) -> Reply:
    return answer(task, ticket)


class Answerer:
    async def __call__(self, task: Task, ticket: Ticket) -> Reply:
        return answer(task, ticket)


def decorate(function, *injected):
    return wraps(function)(lambda *arguments: function(*arguments, *injected))


@pytest.mark.parametrize(
    "worker",
    [answer, answer_async, Answerer(), Answerer().__call__, partial(answer, prefix="#"), decorate(answer_async)],
)
def test_every_kind_of_callable_can_be_typed(worker):
    assert run_worker(worker, {"id": "7"}).result == {"text": "#7"}


def test_async_function_stays_async():
    assert inspect.iscoroutinefunction(agent()(answer_async).work)


def test_worker_receives_a_model_and_its_caller_in_every_attempt():
    runs = run_with_crashes(defined_before_its_types, Ticket(id=7), caller="shop")
    assert {run.result["text"] for run in runs} == {"#7 from shop"}


def test_invalid_input_fails_before_the_function_runs():
    run = run_worker(defined_before_its_types, {"id": "seven"}, allow=InvalidInput)
    assert str(run.error).startswith("invalid input: id: ")
    assert run.saves == []


@pytest.mark.parametrize(("text", "has_hint"), [('{"id": 7}', True), ("seven", False)])
def test_json_that_was_sent_as_text_gets_a_hint(text, has_hint):
    run = run_worker(defined_before_its_types, text, allow=InvalidInput)
    assert ("--input instead of --text" in str(run.error)) == has_hint


def test_result_is_validated():
    def worker(task, value) -> Reply:
        return value

    assert run_worker(worker, {"text": "a", "extra": 1}).result == {"text": "a"}
    with pytest.raises(InvalidValue, match="return annotation: text: "):
        run_worker(worker, {})


def test_schema_has_the_docstring_and_both_types():
    schema = describe_function(defined_before_its_types.work)["schema"]
    assert schema["description"] == "Answer a ticket.\n\nIn detail."
    assert (schema["input"]["required"], schema["output"]["required"]) == (["id"], ["text"])


def test_unusable_result_type_fails_before_the_function_runs():
    def unsupported(task, value) -> Answerer:
        raise AssertionError

    def undefined(task, value) -> Missing:  # noqa: F821
        raise AssertionError

    for worker, name in (unsupported, "Answerer"), (undefined, "Missing"):
        with pytest.raises(TypeError, match=name):
            run_worker(worker)


def test_function_that_requires_only_the_task_is_not_typed():
    def optional(task: Task, *, extra: int = 1) -> str:
        return Ticket(id=extra)

    def injected(task: Task, service: Answerer) -> int:
        return Ticket(id=1)

    for worker in (optional, decorate(injected, Answerer()), wraps(answer)(lambda task: Ticket(id=1))):
        assert describe_function(agent()(worker).work) == {}
        assert run_worker(worker).result == {"id": 1}


def test_a_second_parameter_with_a_default_value_is_refused() -> None:
    def purge(task: Task, days: int = 30) -> int:
        return days

    with pytest.raises(TypeError, match=r"'days', has a default value.*remove the default.*keyword-only"):
        agent(purge)


def test_a_decorated_function_keeps_its_name_and_docstring() -> None:
    @agent()
    def triage(task: Task, alert: str) -> str:
        """Triage an alert."""
        return alert

    assert (triage.__name__, triage.__doc__) == ("triage", "Triage an alert.")


def test_the_decorator_needs_no_parentheses() -> None:
    @agent
    async def double(task: Task, number: int) -> int:
        return 2 * number

    assert run_worker(double, 21).result == 42
    with pytest.raises(TypeError, match="keyword arguments"):
        agent("2")


def test_a_decorator_above_agent_is_refused_before_any_task() -> None:
    def logged(function):
        return wraps(function)(lambda *args: function(*args))

    def double(task: Task, number: int) -> int:
        return 2 * number

    assert run_worker(agent(logged(double)), 21).result == 42
    with pytest.raises(TypeError, match="`@agent` must be the top decorator of double"):
        run_worker(logged(agent(double)), 21)


def test_a_method_must_be_bound() -> None:
    class Desk:
        def answer(self, task: zenmesh.agent.Task) -> object:
            return task.input

    assert run_worker(agent(Desk().answer), 7).result == 7
    with pytest.raises(TypeError, match="first parameter"):
        describe_function(agent(Desk.answer).work)
