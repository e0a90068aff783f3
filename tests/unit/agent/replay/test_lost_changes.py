"""A replay reports the changes of a step that it skips, but not those that other code makes again."""

from __future__ import annotations

import argparse
import asyncio
import io
import os
from collections import Counter
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from decimal import Decimal
from functools import partial

import pytest

from tests.support.dry_runs import edit_before_each_attempt
from zenmesh.agent import Failed, agent
from zenmesh.agent.replay.events import CHANGED, Entry
from zenmesh.agent.steps.captures.step_data import StepData
from zenmesh.codes import Code
from zenmesh.contrib import not_stored
from zenmesh.testing import run_with_crashes, run_worker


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


class Assistant:
    def __init__(self) -> None:
        self.history, self.token, self.expires_at, self._pool = [], None, 0, None

    def chat(self) -> None:
        self._remember("hello")

    def _remember(self, text: str) -> None:
        self.history.append(text)

    def log_in(self) -> None:
        self.token, self.expires_at, self._pool = "made up", 3600, asyncio.Lock()


@not_stored
class Service(Assistant):
    pass


CHANGES = {
    "plain object": (Assistant, lambda data: data.chat()),
    "buffer": (io.StringIO, lambda data: data.write("a")),
    "library's object": (argparse.Namespace, lambda data: setattr(data, "usd", 90)),
    "library's container": (Counter, lambda data: data.update("a")),
    "last of many rows": (lambda: [{"n": n} for n in range(5000)], lambda data: data[-1].update(n=0)),
    "last of many records": (lambda: [Order() for _ in range(500)], lambda data: data[-1].fees.update(tax=1)),
}


@pytest.mark.parametrize("kind", CHANGES)
def test_a_change_fails_the_first_run_of_a_test_and_stops_a_replay(kind: str) -> None:
    create, change = CHANGES[kind]

    def worker(task):
        task.step("fill", change, create())
        if task.input:
            task.ask("Pay?")
            task.step("pay", str, once=True)

    assert "a replay would have to stop" in str(run_worker(worker, False, allow=Failed).error)
    run = run_worker(worker, True, answers=["yes"], allow=Failed)
    assert all(part in str(run.error) for part in ("step 'fill' changed the variable", "task.step('fill'"))
    assert ("this replay has skipped it" in str(run.error), run.actions) == (True, [])


@pytest.mark.parametrize(
    ("create", "method", "options"),
    [(Assistant, "log_in", {}), (Service, "chat", {}), (Assistant, "chat", {"strict": False})],
)
def test_a_login_a_marked_class_and_a_step_that_is_not_strict_may_change_data(create, method, options) -> None:
    def worker(task):
        task.step("fill", getattr(create(), method), **options)
        return task.ask("Pay?")

    run = run_worker(worker, answers=["yes"])
    assert (run.result, run.warnings) == ("yes", [])


@pytest.mark.parametrize(
    "choose", [lambda: os.environ.update(TENANT="the second shop"), lambda: os.environ.pop("TENANT")]
)
def test_a_change_of_the_environment_stops_a_replay_in_another_process(choose, monkeypatch) -> None:
    def worker(task):
        monkeypatch.setenv("TENANT", "the first shop")
        task.step("choose", choose)
        task.ask("Pay?")
        task.step("pay", str, once=True)

    run = run_worker(worker, answers=["yes"], allow=Failed)
    assert "changed its environment variable TENANT, and this replay has skipped it" in str(run.error)
    assert ("set it after the step" in str(run.error), run.actions) == (True, [])


def test_a_step_may_read_a_setting_that_varies_and_a_library_may_set_another(monkeypatch) -> None:
    def worker(task):
        monkeypatch.setenv("TENANT", next(tenants))
        tenant = task.step("read", lambda: (os.environ.update(task.input), os.environ["TENANT"])[1])
        task.ask("Pay?")
        return tenant

    tenants = iter(["one", "two"])
    monkeypatch.setenv("LIBRARY", "absent")
    run = run_worker(worker, {"LIBRARY": "loaded"}, answers=["yes"])
    assert (run.result, run.warnings) == ("one", [])


def test_the_change_of_an_action_stops_a_replay() -> None:
    def worker(task):
        receipts = []
        task.once("pay", lambda: receipts.append(1))
        task.ask("Ship?")

    assert "'receipts', and this replay has skipped" in str(run_worker(worker, answers=["yes"], allow=Failed).error)


NOTES: list[str] = []
METRICS = Counter()
ASSISTANT = Assistant()
TOTAL = 0


def take_note() -> None:
    METRICS["notes"] += 1
    NOTES.append("note")


def add_to_total() -> None:
    global TOTAL
    TOTAL += 1


def count_notes() -> int:
    return len(NOTES)


GLOBALS = {
    "list": (lambda task: [task.step("a", take_note), task.ask("Pay?"), len(NOTES)], "NOTES"),
    "list in a helper": (lambda task: [task.step("a", take_note), task.ask("Pay?"), count_notes()], "NOTES"),
    "method of a list": (lambda task: [task.step("a", NOTES.append, ""), task.ask("Pay?"), NOTES[0]], "NOTES"),
    "number": (lambda task: [task.step("a", add_to_total), task.ask("Pay?"), TOTAL], "TOTAL"),
    "attribute": (
        lambda task: [task.step("a", ASSISTANT.chat), task.ask("Pay?"), ASSISTANT.history],
        "ASSISTANT.history",
    ),
    "unread": (lambda task: [task.step("a", take_note), task.ask("Pay?")], ""),
    "only written": (lambda task: [task.step("a", take_note), NOTES.append("log"), task.ask("Pay?")], ""),
    "only handed over": (lambda task: [task.step("a", NOTES.append, ""), task.ask("Pay?")], ""),
    "client": (lambda task: [task.step("a", Assistant.chat, ASSISTANT), task.ask("Pay?")], ""),
}


@pytest.mark.parametrize("kind", GLOBALS)
def test_a_changed_global_counts_if_the_surrounding_code_reads_it(kind: str) -> None:
    def restart_process(text: str) -> str:
        NOTES.clear()
        ASSISTANT.history.clear()
        globals()["TOTAL"] = 0
        return "yes"

    worker, name = GLOBALS[kind]
    run = run_worker(worker, answers=restart_process, allow=Failed)
    if name:
        assert f"step 'a' changed the global {name!r}, and this replay has skipped it" in str(run.error)
    else:
        assert (run.error, run.warnings) == (None, [])


@pytest.mark.parametrize("seed", range(2))
def test_branches_may_collect_their_results_in_what_the_steps_read(seed: int) -> None:
    async def worker(task):
        gate, done = asyncio.Semaphore(2), {}

        async def fetch(number: int) -> int:
            for _ in range(10 * ((number + seed) % 3)):
                await asyncio.sleep(0)
            return len(done)

        async def add(number: int) -> None:
            async with gate:
                done[number] = await task.step_async(f"page {number}", fetch, number)

        await asyncio.gather(*map(add, range(4)))
        return [sorted(done), await task.ask_async("Send?")]

    runs = run_with_crashes(worker, answers=lambda text: "yes")
    assert [(run.result, run.warnings) for run in runs] == [([[0, 1, 2, 3], "yes"], [])] * len(runs)


def test_a_step_that_runs_again_without_its_change_can_be_replayed() -> None:
    tries = iter([True, False])

    def worker(task):
        prices = []

        def price() -> None:
            if next(tries):
                prices.append(90)
                raise ConnectionError

        task.step("price", price)
        return task.ask("Pay?")

    assert run_worker(worker, answers=["yes"], retries=1).result == "yes"


@pytest.mark.parametrize("is_own", [False, True])
def test_a_change_that_0_11_recorded_stops_a_replay_unless_a_branch_repeats_it(is_own: bool, monkeypatch) -> None:
    def note_as_0_11(data: StepData, changes: dict[str, str]) -> None:
        for name in changes:
            data._replay.store.note(Entry(CHANGED, data._key, ["found:0badc0de"], group=name))

    async def worker(task):
        found, has_first = [], asyncio.Event()

        async def search() -> None:
            await has_first.wait()
            found.extend(["own"] * is_own)

        async def first() -> None:
            found.extend([await task.step_async("first", str)] * (not is_own))
            has_first.set()

        await asyncio.gather(task.step_async("search", search), first())
        return await task.ask_async("Send?")

    monkeypatch.setattr(StepData, "_note", note_as_0_11)
    run = run_worker(worker, answers=["yes"], allow=Failed)
    assert (run.result, "'found', and this replay" in str(run.error)) == (None if is_own else "yes", is_own)


TENANT: ContextVar[str] = ContextVar("tenant", default="nobody")


def test_a_replay_stops_at_a_step_that_has_set_a_context_variable() -> None:
    def worker(task):
        task.step("log in", lambda: bool(TENANT.set("acme")))
        task.ask("Pay?")
        task.step("pay", lambda: TENANT.get(), once=True)

    run = run_worker(worker, answers=["yes"], allow=Failed)
    assert "step 'log in' changed its context variable TENANT" in str(run.error)
    assert run.actions == []


@pytest.mark.parametrize("later", ["acme", "globex"])
def test_a_context_variable_that_a_step_reads_is_compared(later) -> None:
    tenants = iter(["acme", later])

    def worker(task):
        TENANT.set(next(tenants))
        balance = task.step("balance", lambda: f"{TENANT.get()} owes 5")
        task.ask("Pay?")
        return balance

    run = run_worker(worker, answers=["yes"], allow=Failed)
    assert run.result == ("acme owes 5" if later == "acme" else None)
    assert ("uses its context variable TENANT" in str(run.error)) == (later != "acme")


def test_steps_with_one_name_do_not_exchange_their_results() -> None:
    def price():
        return 5

    def stock():
        return 900

    orders = iter([(price, stock), (stock, price)])

    def worker(task):
        results = {one.__name__: task.step("fetch", one) for one in next(orders)}
        task.ask("Pay?")
        task.step("pay", str, results["price"], once=True)

    run = run_worker(worker, answers=["yes"], allow=Failed)
    assert "step 'fetch' ran another function" in str(run.error)
    assert run.actions == []


def load():
    return "Anna"


def quote():
    return 5


def audit():
    return "audited"


@pytest.mark.parametrize(
    ("before", "after", "results"),
    [
        ([load, quote], [audit, load, quote], None),
        ([load], [audit, load], None),
        ([load, quote], [quote], None),
        ([load, quote], [quote, load], None),
        ([load, quote], [load, quote, audit], ["Anna", 5, "audited"]),
        ([load, load, load], [audit, audit, audit], ["Anna"] * 3),  # the function was only renamed
    ],
)
def test_an_edit_does_not_shift_the_results_of_numbered_steps(monkeypatch, before, after, results) -> None:
    edit_before_each_attempt(monkeypatch)
    releases = iter([before, after])

    def worker(task):
        found = [task.step("query", one) for one in next(releases)]
        task.ask("Send?")
        return found

    run = run_worker(worker, answers=["yes"], allow=Failed)
    assert run.result == results
    assert ("one of the steps named 'query'" in str(run.error)) == (results is None)


def test_a_task_does_not_end_without_a_file_that_a_skipped_step_wrote() -> None:
    def worker(task):
        task.step("render", lambda: (task.out / "report.txt").write_text("sold out"))
        task.ask("Send?")

    run = run_worker(worker, answers=["yes"], allow=Failed)
    assert "step 'render' changed the file report.txt in task.out" in str(run.error)
    assert "write the file after the step" in str(run.error)


@pytest.mark.parametrize("saves", [False, True], ids=["written again", "in a checkpoint"])
def test_a_file_that_the_replay_has_is_not_reported(saves) -> None:
    def worker(task):
        path = task.out / "report.txt"
        text = task.step("render", lambda: (saves and path.write_text("sold out"), "sold out")[1])
        task.save("rendered") if saves else path.write_text(text)
        task.step("check", lambda: path.read_text())
        task.ask("Send?")

    run = run_worker(worker, answers=["yes"])
    assert (run.files, run.warnings) == ({"report.txt": b"sold out"}, [])
