"""`zenmesh up --pools`: each start deploys the code that is there, and a refused pool keeps its tasks."""

from __future__ import annotations

import os
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

import zenmesh
from chaos.live.relays import free_port
from tests.support.commands import command
from tests.support.processes import ZENMESH, Home

pytestmark = pytest.mark.processes

BILLING = """
from dataclasses import dataclass
from zenmesh.agent import agent

@dataclass
class Request:
    {field}: str

@agent(hosted={hosted})
def refund(task, request: Request) -> str:
    task.ask("Refund?", to="caller")
    return "{version}"
"""
REFUND = '[[agents]]\ntype = "refund"\nfunction = "billing:refund"\nlend_to = ["shop", "@fleet"]\n'
ECHO = '[[agents]]\ntype = "echo"\ncommand = ["cat"]\n'


class Container(Home):
    """A node that always starts with the same command, on an image that changes."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory / "billing", "billing")
        self.app, self.port, self.metrics_port = directory / "app", free_port(), free_port()
        self.app.mkdir()
        self.options: list[str] = []

    def restart(self, version: str, pools: str = REFUND, field: str = "user", hosted: bool = True) -> None:
        if self.process is not None:
            assert self.stop() == 0
        (self.app / "billing.py").write_text(BILLING.format(field=field, hosted=hosted, version=version))
        os.utime(self.app / "billing.py", (1, 1))  # as in a reproducible image
        (self.app / "pools.toml").write_text(pools)
        command = [*ZENMESH, "up", "--home", str(self.directory), "--swarm", self.name, "--no-mdns"]
        command += ["--listen", f"/ip4/127.0.0.1/tcp/{self.port}", "--metrics", f"127.0.0.1:{self.metrics_port}"]
        self._log = self.log_path.open("wb")
        self.process = self.launch(
            [*command, *self.options, "--pools", str(self.app / "pools.toml")],
            stdin=subprocess.DEVNULL,
            stdout=self._log,
            stderr=self._log,
        )
        self.wait_until(lambda status: "being checked" not in status.get("pools_problem", ""), "the checks")

    def probe(self, path: str) -> int:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.metrics_port}{path}", timeout=60) as response:
                return response.status
        except urllib.error.HTTPError as error:
            error.close()
            return error.code

    def wait_serving(self) -> None:
        self.wait_until(lambda _: self.probe("/readyz/pools") == 200, "ready")

    def refusal(self) -> str:
        status = self.wait_until(lambda status: "pool_refused" in status["warning_codes"], "a refusal")
        self.wait_until(lambda _: self.probe("/readyz") == 200, "ready without the pools")
        assert (self.probe("/healthz"), self.probe("/readyz/pools")) == (200, 503)
        reason = status["warnings"][status["warning_codes"].index("pool_refused")]
        assert reason in self.log()
        return reason


@pytest.fixture
def billing(tmp_path: Path) -> Iterator[Container]:
    container = Container(tmp_path)
    yield container
    if container.process is not None:
        container.kill()


def test_rollout_broken_images_and_rollback(billing: Container, tmp_path: Path) -> None:
    billing.restart("v1")
    billing.wait_serving()
    assert "pools file" in billing.cli("lend", "refund", "--count", "2", check=False).out
    shop = zenmesh.start_node(
        tmp_path / "shop", swarm="shop", listen="/ip4/127.0.0.1/tcp/0", mdns=False, ticket=billing.invite()
    )
    try:
        first, second, third = tasks = [shop.submit("refund", {"user": name}, to="billing") for name in "abc"]
        for task in tasks:
            task.wait_for_question(timeout=60)

        assert billing.cli("task", "replay", "refund", "--open").out.count("continues") == len(tasks)

        billing.restart("v2")
        first.answer(value="yes")
        assert first.result(60) == "v2"

        billing.restart('"', REFUND + "force = true\n" + ECHO)  # a syntax error
        second.answer(value="yes")
        assert "failed to import billing:refund" in billing.refusal()
        assert zenmesh.Client(billing.directory).submit("echo", 7).result(60) == 7
        billing.restart("v3", field="customer")
        assert "does not fit 2 unfinished tasks" in billing.refusal()
        billing.restart("v4", hosted=False)
        assert "would no longer be hosted" in billing.refusal()
        billing.restart("v5", ECHO)
        billing.wait_serving()
        assert "refund" not in [row["type"] for row in billing.status()["pools"]]

        billing.restart("v1")
        assert second.result(60) == "v1"

        billing.restart("v6", REFUND + "force = true\n", hosted=False)
        third.answer(value="yes")
        assert third.result(60) == "v6"
    finally:
        shop.close()
        zenmesh.stop_node(tmp_path / "shop")


def test_a_deployment_is_checked_against_waiting_shared_tasks(billing: Container, tmp_path: Path) -> None:
    secret = str(tmp_path / "secret")
    assert command("federation", "secret", secret).code == 0
    billing.options = ["--secret-file", secret, "--expect", "1"]
    billing.restart("v1", hosted=False)
    billing.wait_serving()
    with zenmesh.Client(billing.directory) as node:
        task = node.submit("refund", {"user": "ann"}, shared=True)
        task.wait_for_question(timeout=60)
        billing.wait_until(lambda _: node.task(task.id).info["state"] == "QUEUED", "the suspension")
    misfit = f"does not fit 1 unfinished task ({task.id[:8]}: "

    billing.restart("v2", field="customer", hosted=False)
    assert misfit in billing.refusal()
    assert misfit in billing.cli("reload", check=False).out

    # The node's own recheck may deploy the repair before the reload does.
    (billing.app / "billing.py").write_text(BILLING.format(field="user", hosted=False, version="v3"))
    billing.cli("reload")
    billing.wait_serving()

    (billing.app / "billing.py").write_text(BILLING.format(field="buyer", hosted=False, version="v4"))
    assert misfit in billing.cli("reload", "--force").json["schema_warnings"][0]


def test_a_refused_pool_serves_once_its_cause_has_passed(billing: Container, tmp_path: Path) -> None:
    program = tmp_path / "echo"
    billing.restart("v1", f'[[agents]]\ntype = "echo"\ncommand = ["{program}"]\n')
    assert "not found" in billing.refusal()
    task = zenmesh.Client(billing.directory).submit("echo", 7)
    zenmesh.Client(billing.directory).lend("other", ["cat"], closed=False)  # the refused pool does not prevent this
    program.symlink_to("/bin/cat")
    assert task.result(60) == 7
    billing.wait_serving()

    (billing.app / "pools.toml").write_text(REFUND)
    assert billing.cli("reload").json == {"added": ["refund"], "changed": [], "removed": ["echo"]}
    billing.wait_serving()
