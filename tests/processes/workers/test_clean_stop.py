"""A clean stop lets running once-only actions finish, and a second signal does not."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import zenmesh

pytestmark = pytest.mark.processes

WORKERS = """
import asyncio, time

def pay(task):
    task.progress(0.5, "paying")
    time.sleep(task.input)
    return "paid"

def step(task):
    return task.step("pay", lambda: pay(task), once=True)

async def once(task):
    await task.once_async("pay", lambda: asyncio.to_thread(pay, task))
    return await task.step_async("mail", lambda: "mailed", once=True)
"""


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    (project := tmp_path / "project").mkdir()
    (project / "payments.py").write_text(WORKERS)
    monkeypatch.chdir(project)
    monkeypatch.syspath_prepend(project)
    yield tmp_path / "shop"
    for config in tmp_path.glob("*/config.toml"):
        zenmesh.stop_node(config.parent)


def start(home: Path, **options) -> zenmesh.Client:
    return zenmesh.start_node(home, swarm=home.name, listen="/ip4/127.0.0.1/tcp/0", mdns=False, **options)


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


@pytest.mark.sandbox
def test_actions_of_local_and_remote_borrowers_finish_in_closed_and_shared_processes(home: Path) -> None:
    with start(home) as shop, start(home.with_name("buyer"), ticket=shop.call("invite")["ticket"]) as buyer:
        shop.lend("step", "payments:step", count=2, lend_to=["buyer"], hosted=False)
        shop.lend("once", "payments:once", concurrency=2, count=2, lend_to=["buyer"], hosted=False)
        tasks = [node.submit(type_, 4, to=home.name) for node in (buyer, shop) for type_ in ("step", "once")]
        wait_until(lambda: all(task.refresh()["note"] == "paying" for task in tasks))
        zenmesh.stop_node(home)
        with start(home) as restarted:
            tasks[2:] = [restarted.task(task.id) for task in tasks[2:]]
            assert [task.result(timeout=90) for task in tasks] == ["paid", "mailed", "paid", "mailed"]


def test_a_second_signal_skips_the_wait(home: Path) -> None:
    with start(home) as shop:
        shop.lend("step", "payments:step", closed=False)
        task, pid = shop.submit("step", 3600), shop.call("status")["pid"]
        wait_until(lambda: task.refresh()["note"] == "paying")
    os.kill(pid, signal.SIGTERM)
    wait_until(lambda: "waiting up to 10 s" in (home / "node.log").read_text())
    assert zenmesh.stop_node(home)
    assert "not recorded in time" not in (home / "node.log").read_text()
