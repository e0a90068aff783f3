"""A fleet of the previous release is upgraded one node at a time, under load, and repeats no step."""

from __future__ import annotations

import itertools
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.coding import typed
from tests.support.earlier import Earlier
from tests.support.fleets import one_federation
from tests.support.processes import QUICK, ZENMESH, Federation, Home, free_port, patiently, zenmesh
from zenmesh import ZenmeshError

pytestmark = [pytest.mark.processes, pytest.mark.history, pytest.mark.first]

PATIENCE_S = 120
MORE = 5  # tasks that must finish in every stage
WORKER = """
import asyncio, pathlib

async def work(task):
    bank = pathlib.Path(task.input)

    async def once(action):
        def record():
            with bank.open("a") as file:
                print(f"{task.key}/{action}", file=file)

        def happened():  # asked only if a node was killed during the action
            return f"{task.key}/{action}" in bank.read_text().split()

        await task.step_async(action, record, once=True, happened=happened)

    await once("pay")
    if task.key.startswith("waiting"):
        await task.ask_async("Approve?")
    await task.step_async("pack", asyncio.sleep, 0.2)
    await once("ship")
    return task.key
"""


def call(home: Home, operation: str, **fields: object) -> dict:
    return home.call(f"task/{operation}", {**fields, "shared": True})


def leader_seen_by(home: Home, homes: list[Home], *, other_than: Home | None = None) -> Home:
    def is_served(status) -> bool:
        shared = status["shared_tasks"]
        return shared["serving"] and shared["leader"] != (other_than and other_than.name)

    name = home.wait_until(is_served, "a leader", PATIENCE_S)["shared_tasks"]["leader"]
    return next(one for one in homes if one.name == name)


class Load:
    """Clients that submit one task after another. They use any node that answers, and retry with the same key."""

    def __init__(self, homes: list[Home], bank: Path) -> None:
        self.done: list[str] = []
        self.stop = threading.Event()
        self._homes, self._bank = homes, bank

    def run(self, client: int) -> None:
        for number in itertools.takewhile(lambda _: not self.stop.is_set(), itertools.count()):
            key = f"{client}-{number}"
            task = self._finish(key, first=client + number)
            assert (task["state"], task["result"]) == ("DONE", key), task
            self.done.append(key)

    def _finish(self, key: str, first: int) -> dict:
        for turn, _ in enumerate(patiently(PATIENCE_S, 0.2), first):
            home = self._homes[turn % len(self._homes)]
            try:
                task = call(home, "submit", type="pay", input=str(self._bank), key=key)
                last = call(home, "wait", task=task["id"], wait_s=5)
                if last["ended_ms"]:
                    return last
            except (ZenmeshError, OSError) as error:
                last = error
        raise AssertionError(f"task {key} did not finish: {last!r}")


def test_a_fleet_is_upgraded_under_load_with_failovers(
    tmp_path: Path, previous: Earlier, monkeypatch: pytest.MonkeyPatch
) -> None:
    (bank := tmp_path / "bank").touch()
    monkeypatch.chdir(tmp_path)
    for directory in tmp_path, previous.place:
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
        assert home.stop() == 0
        home.launch = QUICK
        start(home)
        one_federation(homes, voters=3)
        leader_seen_by(home, homes)
        wait_for_more_tasks()

    def wait_for_more_tasks() -> None:
        wanted = len(load.done) + MORE
        for _ in patiently(PATIENCE_S):
            for client in clients:
                if client.done():
                    client.result()
            if len(load.done) >= wanted:
                return
        raise AssertionError("".join(home.log() for home in homes))

    def leave_waiting(home: Home) -> None:
        key = f"waiting-{len(waiting)}"
        task = waiting[key] = call(home, "submit", type="pay", input=str(bank), key=key)["id"]
        home.wait_until(lambda _: call(home, "show", task=task).get("question"), "the question", PATIENCE_S)

    waiting: dict[str, str] = {}
    with ThreadPoolExecutor() as threads, Federation(tmp_path) as federation:
        homes = [federation.home(name, previous.launch) for name in ports]
        for home in homes:
            start(home)
        one_federation(homes, voters=3)
        for home in homes:
            typed(home, "lend", "pay", "--open", "--concurrency", "4", "--", "paying:work")
        call(homes[0], "list")  # the first request elects a leader
        names = [member["swarm"] for member in sorted(homes[0].status()["members"], key=lambda one: one["swarm_id"])]
        first, second, last = sorted(homes, key=lambda home: names.index(home.name))  # the order of their turns
        load = Load(homes, bank)
        clients = [threads.submit(load.run, client) for client in range(3)]
        try:
            wait_for_more_tasks()
            leave_waiting(first)
            upgrade(first)
            assert leader_seen_by(first, homes) is first or any(fail_over() is first for _ in range(6))
            wait_for_more_tasks()
            leave_waiting(second)
            assert fail_over() is not first  # an old voter continues from what the new one has written
            items = [{"input": str(bank), "key": "batch"}]  # a new node forwards it to the old leader
            (batched,) = call(first, "submit-many", type="pay", items=items)["tasks"]
            wait_for_more_tasks()
            upgrade(last)
            leave_waiting(last)
            upgrade(second)
        finally:
            load.stop.set()
        for client in clients:
            client.result()
        for key, task in waiting.items():
            call(first, "answer", task=task, value="yes")
            assert call(first, "wait", task=task, wait_s=25)["result"] == key
        assert call(first, "wait", task=batched["id"], wait_s=25)["result"] == "batch"
        keys = [*load.done, *waiting, "batch"]
        assert Counter(row["key"] for row in call(first, "list", limit=10_000)["tasks"]) == Counter(keys)
        assert not [home.name for home in homes if "offence" in home.log_path.read_text()]
    actions = Counter(f"{key}/{action}" for key in keys for action in ("pay", "ship"))
    assert Counter(bank.read_text().split()) == actions
