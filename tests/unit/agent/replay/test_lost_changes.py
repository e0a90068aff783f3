"""A replay reports the changes of a step that it skips, but not those that other code makes again."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal
from functools import partial

import pytest

from zenmesh.agent import Failed, agent
from zenmesh.codes import Code
from zenmesh.testing import run_worker


@dataclass
class Order:
    usd: int = 100
    fees: dict[str, int] = field(default_factory=dict)


def appends(task):
    prices = []
    task.step("price", lambda: prices.append(90))
    task.ask("Pay?")
    task.step("pay", str, sum(prices), once=True)


def assigns_in_a_helper(task):
    prices = Decimal(0)

    def add(usd: int) -> None:
        nonlocal prices
        prices += usd

    task.step("price", partial(lambda usd: add(usd), 90))
    task.ask("Pay?")
    task.step("pay", str, prices, once=True)


def changes_in_each_try(task):
    prices = Order()

    def discount() -> None:
        prices.usd -= 10
        raise ConnectionError

    for _ in range(2):
        with suppress(ConnectionError):
            task.step("price", discount)
    task.ask("Pay?")
    task.step("pay", str, prices.usd, once=True)


@pytest.mark.parametrize("program", [appends, assigns_in_a_helper, changes_in_each_try])
def test_a_step_that_changes_a_variable_of_the_function_is_reported(program) -> None:
    run = run_worker(agent(on_warning="fail")(program), answers=["yes"], allow=Failed)
    assert {warning.code for warning in run.warnings} == {Code.CHANGE_LOST}
    assert "step 'price' changed the variable 'prices" in str(run.error)
    assert run.actions == []


def test_variables_that_outlive_an_attempt_or_are_only_read_are_not_reported() -> None:
    ledger = []

    def worker(task):
        prices = [91]
        task.step("pay", lambda: ledger.append(sum(prices)), once=True)
        prices.append(5)
        task.ask("Ship?")

    assert (run_worker(worker, answers=["yes"]).warnings, ledger) == ([], [91])


@pytest.mark.parametrize("is_argument", [True, False])
@pytest.mark.parametrize("changes_order", [True, False])
def test_a_step_is_not_blamed_for_the_change_of_a_concurrent_branch(is_argument: bool, changes_order: bool) -> None:
    async def worker(task):
        order, has_tax = Order(), asyncio.Event()

        async def quote(order: Order, name: str) -> int:
            if name == "shipping":
                await has_tax.wait()
                order.usd -= changes_order
            return 5

        async def add(name: str) -> None:
            call = (quote, order, name) if is_argument else (lambda: quote(order, name),)
            order.fees[name] = await task.step_async(name, *call)
            has_tax.set()

        await asyncio.gather(add("tax"), add("shipping"))
        await task.ask_async("Pay?")
        return order.usd + sum(order.fees.values())

    run = run_worker(agent(on_warning="warn")(worker), answers=["yes"])
    assert (run.result, [warning.code for warning in run.warnings]) == (110, [Code.CHANGE_LOST] * changes_order)
