"""State that a tool changes is restored exactly or refused, and a stored change cannot reach beyond that state."""

from __future__ import annotations

import sqlite3
from dataclasses import dataclass, field
from fractions import Fraction
from typing import Any

import pytest

from tests.interop.frameworks.drivers import FRAMEWORKS, Model, Tool, script
from zenmesh.agent import Failed, agent
from zenmesh.contrib import not_stored
from zenmesh.contrib._objects import Unstorable
from zenmesh.contrib._snapshots import apply_changes
from zenmesh.testing import run_worker_async

pytestmark = pytest.mark.anyio


@dataclass
class Shopping:
    cart: list[str] = field(default_factory=list)
    total: int = 0
    other: Any = None


class Plan:
    name = ""


PREMIUM = Plan()


class Database:
    def __init__(self) -> None:
        self._connection, self._is_ready = None, False

    def count(self) -> int:
        if not self._is_ready:
            self._connection, self._is_ready = sqlite3.connect(":memory:"), True
        return self._connection.execute("select 1").fetchone()[0]


@not_stored
class Service(Database):
    pass


@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio"


@pytest.fixture(params=FRAMEWORKS)
def replay(request):
    """A function that lets a tool change a context, asks a question, and returns what `read` finds in the replay."""
    framework = request.param(Model())

    async def replay(create, change, read, **options):
        CHANGES[:] = [change]

        @agent(**options)
        async def worker(task):
            await framework.run(script([("add", {"item": "apple"})]), [Tool(add)], context := create())
            await task.ask_async("Order?")
            return read(context)

        return (await run_worker_async(worker, answers=["yes"])).result

    return replay


CHANGES: list[Any] = []


async def add(context, item: str) -> str:
    CHANGES[0](context)
    return "added"


def fill(context: Shopping) -> None:
    context.cart.append("apple")
    context.total += 1


async def test_a_context_that_the_task_clears_is_filled_again(replay) -> None:
    kept = Shopping()

    def clear() -> Shopping:
        kept.cart.clear()
        kept.total = 0
        return kept

    assert await replay(clear, fill, lambda context: [context.cart, context.total], on_warning="warn") == [
        ["apple"],
        1,
    ]


async def test_a_change_through_a_method_of_a_list_is_restored(replay) -> None:
    cart = await replay(lambda: Shopping(other=[].append), lambda one: one.other(1), lambda one: one.other.__self__)
    assert cart == [1]


async def test_a_private_value_and_a_constant_are_restored(replay) -> None:
    def change(context: Shopping) -> None:
        context._discount, context.other = Fraction(1, 4), PREMIUM

    assert await replay(Shopping, change, lambda one: [str(one._discount), one.other is PREMIUM]) == ["1/4", True]


async def test_a_change_to_a_member_of_a_set_is_refused(replay) -> None:
    with pytest.raises(Failed, match="member of the set"):
        await replay(lambda: Shopping(other={Plan()}), lambda one: setattr(min(one.other), "name", "new"), repr)


async def test_the_counter_of_another_process_is_not_set_back(replay) -> None:
    with pytest.raises(Failed, match="'total' does not have the value"):
        await replay([Shopping(total=500), Shopping(total=7)].pop, fill, repr)


async def test_a_client_that_connects_on_first_use_must_be_marked(replay) -> None:
    with pytest.raises(Failed, match="not_stored"):
        await replay(Database, Database.count, Database.count)
    assert await replay(Service, Database.count, Database.count) == 1


@pytest.mark.parametrize(
    "item", [{"class": "pydantic.types:ImportString", "value": '"os:environ"'}, {"path": ["other"]}], ids=str
)
def test_a_stored_change_can_neither_import_a_module_nor_copy_a_secret(item) -> None:
    context = Shopping(other="secret")
    with pytest.raises(Unstorable):
        apply_changes(context, [{"id": "1", "path": ["cart"], "length": 0, "start": 0, "stop": 0, "items": [item]}])
    assert context.cart == []
