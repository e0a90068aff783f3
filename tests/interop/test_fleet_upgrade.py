"""A fleet of 0.9 with a waiting shared task is upgraded one machine at a time, with failovers in between."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.coding import typed
from tests.support.earlier import BEFORE_LARGE_STEPS, Earlier
from tests.support.fleets import one_federation
from tests.support.processes import ZENMESH, Federation, Home, free_port, zenmesh
from zenmesh import ZenmeshError

pytestmark = [pytest.mark.processes, pytest.mark.history, pytest.mark.soak]

WORKER = """
def work(task):
    def pay():
        with open(task.input, "a") as bank:
            print(task.key, file=bank)

    task.step("pay", pay, once=True)
    if task.key.startswith("handler"):
        task.on_cancel("release", print)
        return "registered"
    return task.ask("Approve?")
"""


def call(home: Home, operation: str, **fields: object) -> dict:
    return home.call(f"task/{operation}", {**fields, "shared": True})


def leader_seen_by(home: Home, homes: list[Home], *, other_than: Home | None = None) -> Home:
    def is_served(status) -> bool:
        shared = status["shared_tasks"]
        return shared["serving"] and shared["leader"] != (other_than and other_than.name)

    name = home.wait_until(is_served, "a leader", 120)["shared_tasks"]["leader"]
    return next(one for one in homes if one.name == name)


def test_an_old_fleet_is_upgraded_with_failovers(
    tmp_path: Path, release: Callable[[str], Earlier], monkeypatch: pytest.MonkeyPatch
) -> None:
    earlier, bank = release(BEFORE_LARGE_STEPS), tmp_path / "bank"
    monkeypatch.chdir(tmp_path)
    for directory in tmp_path, earlier.place:
        (directory / "paying.py").write_text(WORKER)
    zenmesh("federation", "secret", str(tmp_path / "secret"))
    ports = {name: free_port() for name in "abc"}

    def start(home: Home) -> None:
        line = ["up", "--secret-file", str(tmp_path / "secret"), "--expect", "3", "--no-mdns", "--swarm", home.name]
        line += ["--home", str(home.directory), "--listen", f"/ip4/127.0.0.1/tcp/{ports[home.name]}"]
        line += [f"--bootstrap=127.0.0.1:{port}" for name, port in ports.items() if name != home.name]
        with home.log_path.open("ab") as log:
            home.process = home.launch([*ZENMESH, *line], stdout=log, stderr=log)

    def fail_over() -> Home:
        dead = leader_seen_by(homes[0], homes)
        dead.kill()
        successor = leader_seen_by(next(one for one in homes if one is not dead), homes, other_than=dead)
        start(dead)
        one_federation(homes, voters=3)
        leader_seen_by(dead, homes, other_than=dead)
        return successor

    def upgrade(home: Home) -> None:
        home.stop()
        home.launch = federation.launch
        start(home)
        one_federation(homes, voters=3)
        leader_seen_by(home, homes)

    def use_handler(key: str, **options: str) -> dict:
        task = call(first, "submit", type="pay", input=str(bank), key=key, **options)
        return call(first, "wait", task=task["id"], wait_s=60)

    with Federation(tmp_path) as federation:
        homes = [federation.home(name, earlier.launch) for name in ports]
        for home in homes:
            start(home)
        one_federation(homes, voters=3)
        call(homes[0], "list")
        names = [member["swarm"] for member in sorted(homes[0].status()["members"], key=lambda one: one["swarm_id"])]
        first, second, last = sorted(homes, key=lambda home: names.index(home.name))  # the order of their turns
        typed(first, "lend", "pay", "--open", "--", "paying:work")
        waiting = call(first, "submit", type="pay", input=str(bank), key="waiting")["id"]
        first.wait_until(lambda _: call(first, "show", task=waiting).get("question"), "the question")

        upgrade(first)
        assert leader_seen_by(first, homes) is first or any(fail_over() is first for _ in range(6))
        assert "most of the voters" in use_handler("handler-1")["error"]
        with pytest.raises(ZenmeshError, match="voter"):
            call(first, "submit", type="pay", input=str(bank), key="handler-3", session="user/42")
        with pytest.raises(ZenmeshError, match="voter"):
            call(first, "send", task=waiting, name="note", value=1)
        assert fail_over() is not first

        upgrade(last)
        assert any(fail_over() is not second for _ in range(6))
        assert second not in [fail_over() for _ in range(3)]
        assert use_handler("handler-2")["state"] == "DONE"

        assert use_handler("handler-3", session="user/42")["state"] == "DONE"
        call(first, "send", task=waiting, name="note", value=1)

        upgrade(second)
        question = call(first, "show", task=waiting)["question"]["id"]
        call(first, "answer", task=waiting, id=question, value="yes")
        assert call(first, "wait", task=waiting, wait_s=60)["state"] == "DONE"
    assert bank.read_text().split() == ["waiting", "handler-1", "handler-2", "handler-3"]
