"""examples/support runs on every machine of a fleet, and pays each refund once while machines are replaced.

Each machine is a network namespace with a node and a front end. Three are voters, and one is a worker. Clients reach
the front ends over Unix sockets, and every machine always reaches the payment service, so a machine that is cut off
from the fleet could still pay.

CI replaces the leader, and `make soak` replaces every voter three times. In CI, test_rolling_replacement.py and
test_shared_log.py replace every voter.
"""

from __future__ import annotations

import json
import os
import random
import shutil
import subprocess
import threading
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import httpx
import pytest

from tests.support import pypi
from tests.support.cases import in_soak
from tests.support.documents import ROOT
from tests.support.fleets import fleet, one_federation
from tests.support.loopback import QUIET
from tests.support.needs import SOAK
from tests.support.processes import patiently

pytestmark = [pytest.mark.netns, pytest.mark.processes, pytest.mark.sandbox]

EXAMPLE = ROOT / "examples" / "support"
KEY, PORT, PATIENCE_S = "made-up-key", 8080, 400
CLIENTS = 3
SOAK_AGENTS = ("triage", "billing") * SOAK  # on every voter; each takes seconds to import its framework


class Desk:
    """The fleet's machines, and the model and payment service outside it."""

    def __init__(self, machines, directory: Path, environment):
        self.fleet, self.directory, self.environment = machines, directory, environment
        self.unused, self.live, self.fronts = iter(machines.homes), [], {}
        self.outside = machines.lan.count - 1
        self.url = environment["PAYMENTS_URL"]
        self.refunds = directory / "refunds"
        self.refunds.touch()
        program = ROOT / "tests" / "support" / "support_services.py"
        self._run(self.outside, "services", program, machines.lan.ipv4(self.outside), PORT, KEY, self.refunds)

    def _run(self, index, name, *arguments, **variables):
        variables |= {**QUIET, **self.environment, "PYTHONPATH": f"{ROOT}:{EXAMPLE}", "PATH": os.environ["PATH"]}
        with (self.directory / f"{name}.out").open("ab") as log:
            command = [str(word) for word in (pypi.frameworks(), "-P", *arguments)]
            options = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, "cwd": EXAMPLE}
            return self.fleet.lan.exec(index, command, env={**variables, "HOME": str(self.directory)}, **options)

    def start_node(self, *options):
        home = next(self.unused)
        home.directory.mkdir()
        (home.directory / "config.toml").write_text("replace_voter_after_s = 4\n")
        self.fleet.up(home, *options)
        return home

    def start_front_end(self, home, *agents):
        arguments = (
            "--model",
            "mock",
            "--model-url",
            self.url,
            "--socket",
            self.socket(home),
            "--agents",
            *sorted(set(agents)),
        )
        index, script = self.fleet.homes.index(home), EXAMPLE / "machine.py"
        self.fronts[home] = self._run(index, home.name, script, *arguments, ZENMESH_HOME=str(home.directory))

    def wait_for_front_end(self, home):
        def is_up(_):
            assert self.fronts[home].poll() is None, (self.directory / f"{home.name}.out").read_text()
            return Path(self.socket(home)).exists()

        home.wait_until(is_up, "its front end", PATIENCE_S)

    def socket(self, home):
        return str(self.directory / f"{home.name}.web")

    def request(self, home, method, path, body=None, timeout=30):
        transport = httpx.HTTPTransport(uds=self.socket(home), verify=False)  # loading certificates is slow
        with httpx.Client(transport=transport, base_url="http://desk", timeout=timeout) as client:
            return client.request(method, path, json=body).raise_for_status()

    def leader(self):
        for _ in patiently(PATIENCE_S):
            for home in self.live:
                shared = home.status()["shared_tasks"]
                if shared["serving"] and shared["leader"] == home.name:
                    return home
        raise AssertionError("no machine leads the shared tasks")

    def isolate(self, home):
        index = self.fleet.homes.index(home)
        self.fleet.lan.partition([index], [other for other in range(self.outside) if other != index])

    def destroy(self, home):
        self.live.remove(home)
        self.fronts[home].kill()
        home.kill()
        shutil.rmtree(home.directory, ignore_errors=True)


class Customers:
    """Post tickets again and again on random machines, and approve the refunds."""

    def __init__(self, desk):
        self.desk, self.opened, self.stop = desk, 0, threading.Event()
        self.tasks = defaultdict(set)  # by ticket: the IDs with which it was acknowledged

    def post(self, home, number):
        ticket = {"id": str(number), "chat": str(number), "text": f"Order B-{number} arrived broken"}
        task = self.desk.request(home, "POST", "/tickets", ticket).json()
        self.tasks[number].add(task)

    def run(self, seed):
        rng = random.Random(seed)
        while not self.stop.wait(0.3):
            home, opened = rng.choice(list(self.desk.live)), self.opened
            with suppress(httpx.HTTPError):
                self.post(home, rng.randint(max(0, opened - 4), opened))
                for approval in self.desk.request(home, "GET", "/approvals").json():
                    self.desk.request(home, "POST", approval["url"], {"approved": True})

    def open_tickets(self):
        """Open more tickets, and return as soon as one of them has been paid, while the others are in progress."""
        first, self.opened = self.opened + 1, self.opened + 4
        orders = {f"B-{number}" for number in range(first, self.opened + 1)}
        assert any(orders & set(self.desk.refunds.read_text().split()) for _ in patiently(PATIENCE_S)), self.tasks


def read_reply(desk, home, task):
    reply, text = "", desk.request(home, "GET", f"/tasks/{task}/reply", timeout=PATIENCE_S).text
    for block in text.strip().split("\n\n"):
        event = dict(line.split(": ", 1) for line in block.splitlines())
        if event.get("event") in ("token", "reset"):
            reply = reply + json.loads(event["data"]) if event["event"] == "token" else ""
    assert event["event"] == "done", event
    return reply


@pytest.mark.parametrize("replacements", [1, *in_soak(9)])
def test_each_refund_is_paid_once_while_machines_fail(tmp_path: Path, monkeypatch, replacements: int) -> None:
    with fleet(tmp_path, 4 + replacements) as machines, ThreadPoolExecutor(CLIENTS) as threads:
        url = f"http://{machines.lan.ipv4(machines.lan.count - 1)}:{PORT}"
        environment = {"PAYMENTS_URL": url, "OPENAI_API_KEY": KEY}
        for name, value in environment.items():
            monkeypatch.setenv(name, value)
        desk, voter = Desk(machines, tmp_path, environment), ("--expect", "3", "--autopilot")
        voters, worker = [desk.start_node(*voter) for _ in range(3)], desk.start_node()
        one_federation([*voters, worker], voters=3)
        desk.start_front_end(worker, "triage", "knowledge")
        for home in voters:
            desk.start_front_end(home, "billing", *SOAK_AGENTS)
        for home in worker, *voters:
            desk.wait_for_front_end(home)
        desk.live, customers = [*voters, worker], Customers(desk)
        running = [threads.submit(customers.run, seed) for seed in range(CLIENTS)]
        try:
            customers.open_tickets()
            desk.isolate(desk.leader())
            customers.open_tickets()
            machines.lan.heal()
            for replaced in range(replacements):
                customers.open_tickets()
                desk.wait_for_front_end(voters[-2])  # so that a lender of billing survives
                oldest = voters[: 3 - replaced % 3]
                old = leader if (leader := desk.leader()) in oldest else oldest[0]
                desk.destroy(old)
                voters.remove(old)
                new = desk.start_node(*voter)
                one_federation([new], voters=3)
                desk.start_front_end(new, *["billing"] * (replaced == 0), *SOAK_AGENTS)
                customers.open_tickets()
                new.wait_until(lambda status: status["readiness"]["reason"] is None, "ready", PATIENCE_S)
                desk.live.append(new)
                voters.append(new)
            customers.open_tickets()
            for home in voters:
                desk.wait_for_front_end(home)
            for number in range(customers.opened + 1):
                customers.post(desk.live[number % len(desk.live)], number)
            assert any(len(set(desk.refunds.read_text().split())) > customers.opened for _ in patiently(PATIENCE_S))
        finally:
            customers.stop.set()
        for client in running:
            client.result()
        replies = {number: read_reply(desk, voters[0], min(ids)) for number, ids in customers.tasks.items()}

        assert {number: ids for number, ids in customers.tasks.items() if len(ids) != 1} == {}
        assert {number: text for number, text in replies.items() if "We have refunded" not in text} == {}
        assert sorted(desk.refunds.read_text().split()) == sorted(f"B-{number}" for number in replies)
