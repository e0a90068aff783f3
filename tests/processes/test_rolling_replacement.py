"""A loop that only stops machines, starts empty ones and polls `/readyz` replaces the voters of a real fleet.

`make soak` replaces every voter twice in each order. Other runs replace every voter once, and alternate the orders.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from bootstrap.home.socket_path import find_socket
from mesh.api.client import Client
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
        task = self._worker.cli("task", "submit", "--type", "echo", "--to", voter.name, "--text", "ping", "--wait")
        assert task.json["state"] == "DONE"

    def check_nothing_is_lost(self, home: Home) -> None:
        assert {key: home.call("shared/get", {"key": key})["value"] for key in self.values} == self.values
        assert {home.decisions().get(proposal) for proposal in self.proposals} == {"APPROVED"}


@pytest.mark.parametrize(
    "orders",
    [
        pytest.param([STOP_FIRST, START_FIRST, START_FIRST], id="once"),
        pytest.param([STOP_FIRST] * 6, id="twice-stop-first", marks=pytest.mark.soak),
        pytest.param([START_FIRST] * 6, id="twice-start-first", marks=pytest.mark.soak),
    ],
)
def test_every_voter_is_replaced_and_nothing_is_lost(tmp_path: Path, orders: list[str]) -> None:
    with fleet(tmp_path, 4 + len(orders)) as machines:
        worker, *homes = machines.homes
        voters, unused = homes[:3], iter(homes[3:])
        for home in voters:
            start_empty(machines, home, *VOTER)
        start_empty(machines, worker)
        federation, users = one_federation([worker, *voters], voters=3), Users(worker)
        for home in voters:
            wait_ready(home)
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

        # The worker expires while it is stopped, as do the old voters. It then rejoins by itself.
        worker.put("own", 1)
        worker.stop()
        names = {home.name: "ACTIVE" for home in voters}
        for home in voters:
            home.wait_until(
                lambda status: {m["swarm"]: m["state"] for m in status["members"]} == names, "expiry", 120
            )
        machines.up(worker)
        voters[0].wait_until(lambda _: voters[0].states()[worker.name] == "LEARNER", "the worker's return", 120)
        wait_ready(worker)
        assert worker.get("own") == {worker.name: 1}
        agree([worker, *voters])
        for home in worker, *voters:
            assert home.status()["federation_id"] == federation
            users.check_nothing_is_lost(home)

        destroy(voters.pop(0))
        users.work(voters[0])
        voters[0].wait_until(lambda _: check(voters[0], "/readyz") == 503, "not ready")
        assert (check(voters[0], "/healthz"), check(worker, "/readyz")) == (200, 200)
