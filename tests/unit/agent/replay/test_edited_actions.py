"""An attempt does not pay again after an edit, even if no deployment has checked its task."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from tests.support.dry_runs import deploy, edit_before_each_attempt, suspend
from zenmesh.agent import agent
from zenmesh.testing import attempts

KINDS = ("once", "once-only step", "call", "step")


@pytest.fixture(autouse=True)
def new_releases(monkeypatch) -> None:
    edit_before_each_attempt(monkeypatch)
    monkeypatch.setattr(attempts._TestHooks, "patience_s", 0.05)


def build(pay, kind: str, name: str, *, adds_step: bool = False, **options):
    def worker(task):
        if adds_step:
            task.step("check", str)
        if kind == "once":
            task.once(name, pay)
        elif kind == "call":
            task.call_sync("bank", name=name)
        else:
            task.step(name, pay, once=kind != "step")
        task.ask("Ship?")
        task.once("ship", str)

    return agent(**options)(worker)


def count_payments(old: str, new: str, name: str, **options) -> tuple[int, Exception | None]:
    payments = itertools.count()
    pay = payments.__next__
    execution = suspend(build(pay, old, "pay"), agents={"bank": lambda given: pay()})
    error = deploy(execution, build(pay, new, name, **options)).error
    return pay(), error


@pytest.mark.parametrize("adds_step", [False, True])
@pytest.mark.parametrize(("old", "new"), list(itertools.product(KINDS, KINDS)))
def test_another_kind_of_step_with_the_same_name_does_not_pay_again(old: str, new: str, adds_step: bool) -> None:
    payments, error = count_payments(old, new, "pay", adds_step=adds_step)
    assert payments == 1
    assert error is None or old != new


@pytest.mark.parametrize(("old", "new"), list(itertools.product(KINDS[:3], KINDS[:3])))
def test_a_renamed_action_stops_before_it_pays(old: str, new: str) -> None:
    payments, error = count_payments(old, new, "charge")
    assert (payments, "The task was stopped" in str(error)) == (1, True)


@pytest.mark.parametrize(("old", "new"), list(itertools.product(KINDS[:2], KINDS[:2])))
def test_an_added_step_does_not_hide_a_renamed_action(old: str, new: str) -> None:
    payments, error = count_payments(old, new, "charge", adds_step=True)
    assert (payments, "'pay'" in str(error)) == (1, True)


def test_an_agent_that_only_warns_continues() -> None:
    assert count_payments("once", "once-only step", "charge", on_warning="warn") == (2, None)


def test_a_step_and_an_action_may_share_a_name() -> None:
    def worker(task):
        task.step("pay", str)
        task.once("mail", str)
        task.ask("Pay?")
        task.once("pay", str)
        task.step("mail", str)

    assert deploy(suspend(agent()(worker)), agent()(worker)).error is None


def test_an_action_that_a_suspension_has_interrupted_is_not_expected() -> None:
    def worker(task):
        try:
            task.ask("Pay?")
            task.step("pay", str, once=True)
        finally:
            task.once("unlock", str)

    assert deploy(suspend(agent()(worker)), agent()(worker)).error is None


def test_another_branch_may_ask_for_the_recorded_action(monkeypatch) -> None:
    async def old(task):
        await task.once_async("mail", str)
        await task.ask_async("Ship?")

    async def new(task):
        async def mail() -> None:
            await asyncio.sleep(0.01)
            await task.once_async("mail", str)

        await asyncio.gather(task.step_async("log", str, once=True), mail())
        await task.ask_async("Ship?")

    monkeypatch.setattr(attempts._TestHooks, "patience_s", 60)
    assert deploy(suspend(agent()(old)), agent(on_warning="warn")(new)).first_work == "log"
