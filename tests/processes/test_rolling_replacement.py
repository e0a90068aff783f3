"""A loop that only stops machines, starts empty ones and polls `/readyz` replaces the voters of a real fleet.

`make soak` replaces every voter twice in each order. Other runs replace every voter once, and alternate the orders.
"""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from bootstrap.home.socket_path import find_socket
from tests.support.api_client import Client
from tests.support.fleets import Fleet, fleet, one_federation
from tests.support.processes import Home, agree
from wire.errors import ZenmeshError

pytestmark = [pytest.mark.netns, pytest.mark.processes]

VOTER = "--expect", "3", "--autopilot"
CONFIG = """
replace_voter_after_s = 2
expire_worker_after_s = 5

[[agents]]
type = "echo"
command = ["cat"]
"""
STOP_FIRST, START_FIRST = "stop-first", "start-first"


def check(home: Home, path: str) -> int | None:
    """Return the HTTP status of a health check, or None if the node is not listening."""
    try:
        return Client(find_socket(home.directory), timeout_s=30.0).request("GET", path)[0]
    except ZenmeshError:
        return None


def start_empty(machines: Fleet, home: Home, *options: str) -> None:
    home.directory.mkdir()
    (home.directory / "config.toml").write_text(CONFIG)
    machines.up(home, *options)


def wait_ready(home: Home) -> None:
    home.wait_until(lambda _: check(home, "/readyz") == 200, "ready", 120)


def destroy(home: Home) -> None:
    home.kill()
    shutil.rmtree(home.directory)


class Users:
    """Writes a value, runs a task and decides a proposal at each step, and remembers what was acknowledged."""

    def __init__(self, worker: Home) -> None:
        self._worker = worker
        self.values: dict[str, int] = {}
        self.proposals: list[str] = []

    def work(self, voter: Home) -> None:
        number = len(self.values)
        voter.call("shared/put", {"key": f"step-{number}", "value": number, "replicated": True})
        self.values[f"step-{number}"] = number
        details = {"kind": "task", "target": f"t{number}", "priority": "high"}
        asked = {"subject": "PRIORITY_CHANGE", "action": "set_priority", "details": details, "wait": True}
        decided = voter.call("propose", asked)
        assert decided["status"] == "APPROVED"
        self.proposals.append(decided["proposal"])
        self._worker.wait_until(
            lambda _: voter.name in [row["swarm"] for row in self._worker.call("agents")["offers"]], "the offer"
        )
        task = self._worker.cli("task", "submit", "--type", "echo", "--to", voter.name, "--text", "ping", "--wait")
        assert task.json["state"] == "DONE"

    def check_nothing_is_lost(self, home: Home) -> None:
        assert {key: home.call("shared/get", {"key": key})["value"] for key in self.values} == self.values
        assert {home.decisions().get(proposal) for proposal in self.proposals} == {"APPROVED"}


@pytest.mark.parametrize(
    ("orders", "by_dns"),
    [
        pytest.param([STOP_FIRST, START_FIRST, START_FIRST], False, id="once"),
        pytest.param([STOP_FIRST] * 6, False, id="twice-stop-first", marks=pytest.mark.soak),
        pytest.param([START_FIRST] * 6, True, id="twice-start-first", marks=pytest.mark.soak),
    ],
)
def test_every_voter_is_replaced_and_nothing_is_lost(tmp_path: Path, orders: list[str], by_dns: bool) -> None:
    count = 5 + len(orders)
    with fleet(tmp_path, count, seeds=count * by_dns) as machines:
        worker, sleeper, *homes = machines.homes
        voters, unused = homes[:3], iter(homes[3:])
        for home in voters:
            start_empty(machines, home, *VOTER)
        for home in worker, sleeper:
            start_empty(machines, home)
        federation, users = one_federation([worker, sleeper, *voters], voters=3), Users(worker)
        for home in voters:
            wait_ready(home)
        sleeper.put("own", 1)
        sleeper.stop()
        for order, new in zip(orders, unused, strict=True):
            old = voters.pop(0)
            users.work(old)
            if order == STOP_FIRST:
                destroy(old)
            start_empty(machines, new, *VOTER)
            wait_ready(new)
            if order == START_FIRST:
                destroy(old)
            voters.append(new)

        # The stopped workers expire, as do the old voters. The sleeper then knows none of the running machines.
        worker.stop()
        names = {home.name: "ACTIVE" for home in voters}
        for home in voters:
            home.wait_until(
                lambda status: {m["swarm"]: m["state"] for m in status["members"]} == names, "expiry", 120
            )
        log = voters[0].log_path.read_text()
        assert re.search(rf"replace_voter step=APPROVED old={old.name} new={new.name}\b", log)
        assert re.search(rf"expire_workers step=APPROVED swarms=\S*{worker.name}\b", log)
        assert voters[0].call("memory/get", {"key": "own"})["values"] == {sleeper.name: 1}
        for home in sleeper, worker:
            machines.up(home)
            voters[0].wait_until(lambda _, name=home.name: voters[0].states()[name] == "LEARNER", "its return", 120)
            wait_ready(home)
        agree([worker, sleeper, *voters])
        assert sleeper.get("own") == {sleeper.name: 1}
        for home in worker, sleeper, *voters:
            assert home.status()["federation_id"] == federation
            users.check_nothing_is_lost(home)

        destroy(voters.pop(0))
        users.work(voters[0])
        voters[0].wait_until(lambda _: check(voters[0], "/readyz") == 503, "not ready")
        assert (check(voters[0], "/healthz"), check(worker, "/readyz")) == (200, 200)
