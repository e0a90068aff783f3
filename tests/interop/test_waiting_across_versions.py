"""Tasks, sessions and hosted requests that the previous release left waiting finish on the same path, as each node
is upgraded. Those that this release leaves waiting finish after a rollback."""

from __future__ import annotations

from pathlib import Path

import pytest

import zenmesh
from tests.support.coding import TURN_S, typed
from tests.support.earlier import Earlier
from tests.support.processes import QUICK, Federation, Home, Launch, patiently

pytestmark = [pytest.mark.processes, pytest.mark.history]

WORKER = """
import pathlib

def note(task, what):
    ledger = pathlib.Path(task.input)
    has_failed = ledger.exists() and what in ledger.read_text().splitlines()
    with ledger.open("a") as file:
        print(what, file=file)
    if what.endswith("!") and not has_failed:
        raise ConnectionError(what)
    return what

def draft(task):
    try:
        text = task.step("large", note, task, "large!")
    except ConnectionError:
        text = task.step("small", note, task, "small")
    task.ask("Send?", answer_type=bool)
    task.step("connect", note, task, "connect!")
    task.ask("Now?", answer_type=bool)
    return task.step("send", note, task, f"{text} sent", once=True)

def pay(task):
    try:
        card = task.step("visa", note, task, "visa!", once=True)
    except ConnectionError:
        card = task.step("amex", note, task, "amex", once=True)
    task.ask("Ship?", answer_type=bool, to="caller")
    task.session.state = [*(task.session.state or ()), card]
    return task.session.state

def count(task):
    task.session.state = (task.session.state or 0) + 1
    return task.session.state
"""
RESULTS = {"draft": "small sent", "pay": ["amex"], "hosted": ["amex"]}


def await_question(task: zenmesh.Task, text: str) -> None:
    """Wait until the task is suspended for this question."""

    def is_waiting() -> bool:
        is_suspended = task.refresh()["reason_code"] == "waits_for_answer"
        return is_suspended and [question["text"] for question in task.questions()] == [text]

    assert any(is_waiting() for _ in patiently(TURN_S)), task.info


def start_waiting_tasks(node: zenmesh.Client, ledgers: Path, number: int) -> dict[str, zenmesh.Task]:
    """Submit a task of each type, and wait until each is suspended for its last question."""
    options = {"draft": {"retries": 1}, "pay": {"session": str(number)}, "hosted": {"session": str(number)}}
    tasks = {type_: node.submit(type_, str(ledgers / f"{type_} {number}"), **options[type_]) for type_ in options}
    await_question(tasks["draft"], "Send?")
    tasks["draft"].answer(value=True)
    await_question(tasks["draft"], "Now?")  # in a retry
    await_question(tasks["pay"], "Ship?")
    await_question(tasks["hosted"], "Ship?")
    return tasks


def finish_on_their_paths(node: zenmesh.Client, waiting: dict[str, zenmesh.Task], ledgers: Path, number: int) -> None:
    tasks = {type_: node.task(task.id) for type_, task in waiting.items()}
    for task in tasks.values():
        task.answer(task.info["question"]["id"], value=True)
    assert {type_: task.result(TURN_S) for type_, task in tasks.items()} == RESULTS
    for type_ in "pay", "hosted":
        assert (ledgers / f"{type_} {number}").read_text().split() == ["visa!", "amex"]
        assert tasks[type_].info["warnings"] == []
    assert node.submit("count", session="chat").result(TURN_S) == number + 2


def restart(home: Home, launch: Launch) -> None:
    listen = [address.split("/p2p/")[0] for address in home.addresses()]
    assert home.stop() == 0
    home.launch = launch
    home.run(listen=listen).wait_ready(TURN_S)


@pytest.mark.parametrize("first", ["lender", pytest.param("borrower", marks=pytest.mark.soak)])
def test_waiting_tasks_finish_after_an_upgrade(tmp_path: Path, previous: Earlier, first: str) -> None:
    (previous.place / "waiting.py").write_text(WORKER)
    with Federation(tmp_path) as federation:
        homes = {name: federation.home(name, previous.launch) for name in ("lender", "borrower")}
        lender, borrower = homes.values()
        for home in homes.values():
            typed(home, "init", "--swarm", home.name, "--project", "demo")
        typed(lender, "federation", "create", "--name", "test")
        lender.run().wait_ready(TURN_S)
        typed(borrower, "join", lender.invite())
        borrower.run().wait_ready(TURN_S)
        typed(lender, "lend", "draft", "--open", "--", "waiting:draft")
        typed(lender, "lend", "pay", "--open", "--", "waiting:pay")
        typed(lender, "lend", "count", "--open", "--", "waiting:count")
        typed(lender, "lend", "hosted", "--hosted", "--open", "--", "waiting:pay")
        borrower.wait_offered("hosted")
        with zenmesh.connect(borrower.directory) as node:
            assert node.run("count", session="chat", timeout=TURN_S) == 1
            rounds = [start_waiting_tasks(node, tmp_path, number) for number in range(2)]
        for number, name in enumerate(sorted(homes, key=lambda name: name != first)):
            restart(homes[name], QUICK)
            with zenmesh.connect(borrower.directory) as node:
                finish_on_their_paths(node, rounds[number], tmp_path, number)
        with zenmesh.connect(borrower.directory) as node:
            waiting = start_waiting_tasks(node, tmp_path, 2)
        for home in homes.values():
            restart(home, previous.launch)
        borrower.wait_offered("count")
        with zenmesh.connect(borrower.directory) as node:
            assert {type_: node.task(task.id).result(TURN_S) for type_, task in rounds[1].items()} == RESULTS
            finish_on_their_paths(node, waiting, tmp_path, 2)
