"""`lend` and `reload` replay the waiting tasks, and keep the old release if the new one would break them."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

import zenmesh
from tests.support.commands import command
from tests.support.processes import patiently

pytestmark = pytest.mark.processes

PATIENCE_S = 120
CODE = """
import socket

from zenmesh.agent import agent

def pay(ledger, report):
    with open(ledger, "a") as file:
        print("paid", file=file)

@agent(revision={revision})
def claim(task):
    if task.input["kind"] == "first":
        return "hail"
    if task.input["kind"] == "call":
        return task.call_sync("claim", {{**task.input, "kind": "plain"}}, name="{version}")
    if task.input["kind"] == "outside":
        task.step("assess", str)
        return socket.create_connection(("127.0.0.1", int(task.input["ledger"]))).recv(1).decode()
    if task.input["kind"] == "files":
        assert (task.dir / "report.txt").read_text() == "hail"
    if task.input["kind"] == "after":
        assert "hail" in task.after[0]["answer"]
    if task.input["kind"] == "progress" and task.saved is None:
        assert {version} == 1, "the saved progress is missing"
        task.save("saved")
    task.step({name}, pay, task.input["ledger"], task.dir / "report.txt", once=True)
    task.ask("Close the claim?", answer_type=bool)
    return {version}
"""


class Shop:
    """A node whose worker is edited."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.home, self.ledger = directory, directory / "home", directory / "ledger"
        self.node = self.start()

    def start(self) -> zenmesh.Client:
        self.node = zenmesh.start_node(self.home, swarm="shop", listen="/ip4/127.0.0.1/tcp/0", mdns=False)
        return self.node

    def stop(self) -> None:
        self.node.close()
        zenmesh.stop_node(self.home)

    def edit(self, version: int, name: str = '"pay"', revision: int = 1) -> None:
        (self.directory / "project/claims.py").write_text(CODE.format(version=version, name=name, revision=revision))

    def deploy(self, version: int, name: str = '"pay"', revision: int = 1, **options: object) -> str:
        self.edit(version, name, revision)
        return " ".join(self.node.lend("claim", "claims:claim", closed=False, **options)["warnings"])

    def submit(self, kind: str, **options: object) -> zenmesh.Task:
        return self.node.submit("claim", {"kind": kind, "ledger": str(self.ledger)}, **options)

    def suspend(self, *tasks: zenmesh.Task) -> None:
        for task in tasks:
            task.wait_for_question(timeout=PATIENCE_S)
            assert any(self.node.task(task.id).info["state"] == "QUEUED" for _ in patiently(PATIENCE_S))

    def finish(self, id_: str) -> int:
        (task := self.node.task(id_)).answer(value=True)
        return task.result(PATIENCE_S)


@pytest.fixture
def shop(tmp_path: Path, monkeypatch):
    (tmp_path / "project").mkdir()
    monkeypatch.syspath_prepend(tmp_path / "project")
    monkeypatch.chdir(tmp_path / "project")
    yield (shop := Shop(tmp_path))
    shop.stop()


def test_a_renamed_payment_needs_a_revision(shop: Shop, tmp_path: Path) -> None:
    (files := tmp_path / "files").mkdir()
    (files / "report.txt").write_text("hail")
    shop.deploy(1)
    after = shop.submit("after", after=[shop.submit("first").id])
    shop.suspend(*(tasks := [shop.submit("files", dir=files), after, shop.submit("progress")]))

    with pytest.raises(zenmesh.UsageError, match=r"would break 3 unfinished tasks.*'pay'.*revision=2") as refused:
        shop.deploy(2, '"charge"')
    assert refused.value.error_code == "breaks_tasks"
    assert all(task.id[:8] in str(refused.value) for task in tasks)
    assert "was stopped" not in str(refused.value)
    assert shop.finish(tasks[0].id) == 1

    assert "task" not in shop.deploy(3, '"pay" if task.revision == 1 else "charge"', revision=2)
    shop.suspend(newer := shop.submit("plain"))
    assert "previous release" in shop.deploy(1)
    assert "task" not in shop.deploy(4)  # it never takes the newer task
    assert shop.finish(tasks[1].id) == 4
    shop.deploy(5, '"pay" if task.revision == 1 else "charge"', revision=2)
    assert [shop.finish(task.id) for task in (tasks[2], newer)] == [5, 5]
    assert shop.ledger.read_text().count("paid") == 4

    replayed = command("task", "replay", "claim", after.id, "--open", "--home", str(shop.home))
    assert (replayed.code, "could not be checked" in replayed.out) == (1, True)  # its dependencies' results are gone


def test_a_task_that_only_waits_for_a_call_is_checked(shop: Shop) -> None:
    shop.deploy(1, count=2)
    task = shop.submit("call", subtask_depth=1)
    task.wait_for_question(timeout=PATIENCE_S)
    with pytest.raises(zenmesh.UsageError, match=f"would break 1 unfinished task .{task.id[:8]}"):
        shop.deploy(2)


def test_the_check_does_not_repeat_the_request_of_a_running_task(shop: Shop) -> None:
    with socket.create_server(("127.0.0.1", 0)) as bank:
        bank.settimeout(PATIENCE_S)
        shop.deploy(1)
        task = shop.node.submit("claim", {"kind": "outside", "ledger": bank.getsockname()[1]})
        with bank.accept()[0] as request:
            shop.deploy(2)
            request.sendall(b"!")
        assert task.result(PATIENCE_S) == "!"
        bank.setblocking(False)
        with pytest.raises(BlockingIOError):
            bank.accept()


def test_code_that_is_lent_to_a_stopped_node_is_checked_when_it_starts(shop: Shop) -> None:
    shop.deploy(1)
    shop.suspend(task := shop.submit("plain"))
    shop.stop()
    shop.edit(2, '"charge"')
    assert command("lend", "claim", "--home", str(shop.home)).code == 0
    shop.start()
    assert any("pool_refused" in shop.node.call("status")["warning_codes"] for _ in patiently(PATIENCE_S))

    assert "because it was forced" in shop.deploy(2, '"charge"', force=True)
    assert "the old code would fail too" in shop.deploy(3, '"charge"')
    assert "previous release" in shop.deploy(2, '"charge"')
    shop.deploy(4)
    assert (shop.finish(task.id), shop.ledger.read_text()) == (4, "paid\n")
