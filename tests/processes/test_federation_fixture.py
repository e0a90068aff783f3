"""The `federation` fixture and its class: faults take effect, failures keep their evidence, and no node is left."""

from __future__ import annotations

import asyncio
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

import zenmesh
from tests.support.documents import documents
from zenmesh.testing import Federation, InvariantViolated

pytestmark = pytest.mark.processes

WAITS_FOR_A_FILE = """
import json, os, sys, time
path = json.load(sys.stdin)
while not os.path.exists(path):
    time.sleep(0.05)
"""

FAILING_TESTS = """
import pytest

pytestmark = pytest.mark.federation("shop", "billing")

def test_fails(federation):
    federation.pause("billing")
    assert 1 + 1 == 3, "charged twice"

@pytest.mark.federation("shop", verfy=False)
def test_typo(federation):
    pass
"""

INTERRUPTED_TEST = """
import pytest, threading

@pytest.mark.federation("shop", "billing")
def test_waits(federation):
    with federation.pause("billing"), federation.isolate("shop"):
        print("injected", flush=True)
        threading.Event().wait()
"""


@pytest.fixture(scope="module")
def shared() -> Iterator[Federation]:
    with Federation("a", "b", "c") as running:
        yield running
        directory = running.directory
    assert not directory.exists()


def connected(node: zenmesh.Client) -> set[str]:
    return {row["swarm"] for row in node.status()["members"] if row["connected"]}


def pytest_command(directory: Path, *options: str) -> list[str]:
    plugin = ("-p", "zenmesh_pytest")  # in case this environment was installed before the plugin existed
    return [sys.executable, "-m", "pytest", *plugin, "--strict-markers", f"--basetemp={directory / 'tmp'}", *options]


@pytest.mark.parametrize(
    "fault",
    [
        lambda federation: federation.kill("d"),
        lambda federation: federation.partition(["a", "b", "c"]),
        lambda federation: federation.partition("a", ["a", "b"]),
        lambda federation: federation.slow("a"),
        lambda federation: federation.slow("a", loss=1),
        lambda federation: federation.slow("a", delay_ms="long"),
    ],
)
def test_a_fault_that_cannot_take_effect_is_rejected(shared: Federation, fault) -> None:
    with pytest.raises(zenmesh.UsageError):
        fault(shared)


def test_overlapping_link_faults_end_separately(shared: Federation) -> None:
    a, b, c = shared.nodes
    with shared.isolate(c):
        with shared.slow("c", delay_ms=20), shared.partition(a):
            a.memory.put("key", 1)
            shared.wait_for(lambda: not connected(a) - {"a"})
            assert b.memory.get("key") is None
        shared.wait_for(lambda: b.memory.get("key") == 1)
        assert c.memory.get("key") is None
    shared.wait_for(lambda: c.memory.get("key") == 1)
    with pytest.raises(zenmesh.WaitTimeout):
        shared.wait_for(lambda: False, timeout=0)


def test_a_killed_lender_retries_after_its_restart(shared: Federation, tmp_path: Path) -> None:
    shared["b"].lend("waiter", [sys.executable, "-c", WAITS_FOR_A_FILE])
    shared.wait_for(lambda: shared["a"].agents()["offers"])
    task = shared["a"].submit("waiter", str(tmp_path / "finish"))
    with shared.kill(shared.lender_of(task)):
        with pytest.raises(zenmesh.NotRunning):
            shared["b"].call("status")
        with pytest.raises(zenmesh.UsageError):
            shared.pause("b")
        with pytest.raises(zenmesh.WaitTimeout):
            shared.lender_of(task, timeout=0)
    assert shared.lender_of(task) == "b"
    (tmp_path / "finish").touch()
    assert [attempt["swarm"] for attempt in task.wait(120)["attempts"]] == ["b", "b"]
    with pytest.raises(zenmesh.UsageError):
        shared.lender_of(task)


def test_the_leader_can_be_paused_and_restarted(shared: Federation) -> None:
    def confirmed_leader() -> str | None:
        """After a restart, the leader may learn of its role later than the majority does."""
        name = shared.leader()
        return name if shared[name].status()["consensus"]["leader"] == name else None

    name = shared.wait_for(confirmed_leader)
    process = psutil.Process(shared[name].status()["pid"])
    with shared.pause(name):
        shared.wait_for(lambda: process.status() == psutil.STATUS_STOPPED)
    assert shared[name].status()["pid"] == process.pid
    shared.pause(name)
    shared.restart(name)
    assert shared[name].status()["pid"] != process.pid


def test_a_node_that_exits_by_itself_violates_an_invariant(tmp_path: Path) -> None:
    async def crash_a_node() -> None:
        async with Federation("only", parent_directory=tmp_path) as federation:
            os.kill((await federation["only"].status())["pid"], signal.SIGKILL)

    with pytest.raises(InvariantViolated) as caught:
        asyncio.run(crash_a_node())
    assert ("alive", "only") in [(one["check"], one["swarm"]) for one in caught.value.violations]
    (timeline,) = tmp_path.glob("*/timeline.html")
    assert str(timeline) in caught.value.__notes__[0]


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_leaves_the_federation_running(shared: Federation) -> None:
    if not (child := os.fork()):
        try:
            shared.__exit__(SystemExit, SystemExit(), None)
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    shared.wait_for(lambda: shared["a"].status()["lifecycle"] == "OPERATIONAL")
    assert (shared.directory / "a.log").exists()


def test_the_guides_tests_pass_without_bubblewrap(tmp_path: Path) -> None:
    (guide,) = (one for one in documents() if one.name == "docs/guides/testing-applications.md")
    worker, *tests = (block.text for block in guide.blocks() if block.language == "python")
    (tmp_path / "billing.py").write_text(worker)
    (tmp_path / "test_billing.py").write_text("\n\n".join(tests))
    environment = {**os.environ, "PATH": str(tmp_path)}
    done = subprocess.run(pytest_command(tmp_path), cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert "= 4 passed in" in done.stdout, done.stdout
    assert list(tmp_path.glob("tmp/zenmesh-*")) == []


def test_a_failure_under_xdist_reports_its_logs_and_timeline(tmp_path: Path) -> None:
    (tmp_path / "test_failing.py").write_text(FAILING_TESTS)
    done = subprocess.run(pytest_command(tmp_path, "-n1"), cwd=tmp_path, capture_output=True, text=True)
    assert "= 1 failed, 1 error in" in done.stdout, done.stdout
    (timeline,) = map(Path, re.findall(r"\S+timeline\.html", done.stdout))
    assert all(text in timeline.read_text() for text in ("charged twice", "SIGSTOP", "test_failing.py::test_fails"))
    assert sorted(log.name for log in timeline.parent.glob("*.log")) == ["billing.log", "shop.log"]


def test_ctrl_c_during_faults_leaves_nothing(tmp_path: Path) -> None:
    (tmp_path / "test_interrupted.py").write_text(INTERRUPTED_TEST)
    with subprocess.Popen(pytest_command(tmp_path, "-s"), cwd=tmp_path, stdout=subprocess.PIPE, text=True) as run:
        assert any("injected" in line for line in run.stdout)
        children = psutil.Process(run.pid).children(recursive=True)
        run.send_signal(signal.SIGINT)
        run.communicate()
    assert (run.returncode, len(children) >= 3) == (pytest.ExitCode.INTERRUPTED, True)
    assert [child for child in children if child.is_running() and child.status() != psutil.STATUS_ZOMBIE] == []
    assert list(tmp_path.glob("tmp/zenmesh-*")) == []
