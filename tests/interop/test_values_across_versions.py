"""Typed agents keep working while their nodes are upgraded one at a time, and then receive their values unchanged."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from pydantic import BaseModel

import zenmesh
from tests.support.coding import TURN_S, typed
from tests.support.earlier import Earlier
from tests.support.processes import QUICK, Federation, patiently
from tests.support.releases import COMMITS

pytestmark = [pytest.mark.processes, pytest.mark.history]

WORKER = """
from pydantic import BaseModel

class Change(BaseModel):
    name: str | None = None
    email: str | None = None

def propose() -> Change:
    return Change(name="Bea")

def update(task, change: Change) -> list[list[str]]:
    fields = [sorted(one.model_fields_set) for one in (change, task.step("propose", propose))]
    task.step("write", str, fields)  # a replay fails if it sees other fields
    task.ask("Done?", answer_type=Change)
    return fields
"""
ALL_SET = [["email", "name"]] * 2


class Change(BaseModel):
    name: str | None = None
    email: str | None = None
    note: str | None = None  # the agent lacks this


def suspended(task: zenmesh.Task) -> str:
    assert any(task.refresh()["reason_code"] == "waits_for_answer" for _ in patiently(TURN_S)), task.info
    return task.id


def finish(task: zenmesh.Task) -> object:
    task.answer(value=Change(name="Cem"))
    return task.result(TURN_S)


@pytest.mark.parametrize("order", [("borrower", "lender"), ("lender", "borrower")], ids="-".join)
def test_typed_tasks_finish_during_an_upgrade(
    tmp_path: Path, release: Callable[[str], Earlier], monkeypatch: pytest.MonkeyPatch, order: tuple[str, str]
) -> None:
    earlier = release(COMMITS["0.11"])
    monkeypatch.chdir(tmp_path)
    for directory in tmp_path, earlier.place:  # where the commands of each version run
        (directory / "updating.py").write_text(WORKER)
    with Federation(tmp_path) as federation:
        homes = {name: federation.home(name, earlier.launch) for name in ("lender", "borrower")}
        lender, borrower = homes.values()
        for home in homes.values():
            typed(home, "init", "--swarm", home.name, "--project", "demo")
        typed(lender, "federation", "create", "--name", "test")
        lender.run().wait_ready(TURN_S)
        typed(borrower, "join", lender.invite())
        borrower.run().wait_ready(TURN_S)
        typed(lender, "lend", "update", "--open", "--", "updating:update")
        borrower.wait_offered("update")
        with zenmesh.connect(borrower.directory) as node:
            waiting = [suspended(node.submit("update", Change(name="Anna", note="x"))) for _ in order]
        for name in order:
            listen = [address.split("/p2p/")[0] for address in homes[name].addresses()]
            assert homes[name].stop() == 0
            homes[name].launch = QUICK
            homes[name].run(listen=listen).wait_ready(TURN_S)
            if name == "lender":
                typed(lender, "lend", "update", "--open", "--", "updating:update")
            borrower.wait_offered("update")
            with zenmesh.connect(borrower.directory) as node:
                assert finish(node.task(waiting.pop())) == ALL_SET
                task = node.task(suspended(node.submit("update", Change(name="Anna"))))
                assert finish(task) == (ALL_SET if waiting else [["name"]] * 2)
                if waiting:
                    waiting_on_both = suspended(node.submit("update", Change(name="Anna")))
                else:
                    assert finish(node.task(waiting_on_both)) == ALL_SET
        assert "offence" not in lender.log_path.read_text() + borrower.log_path.read_text()
