"""The adapters in `zenmesh.contrib` and the manual's examples, with the real frameworks and a mock model.

The frameworks run only in a loopback-only namespace or in the closed sandbox.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import sysconfig
import threading
import tomllib
from collections import Counter
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

import zenmesh
from tests.support import pypi
from tests.support.coding import KEY, TURN_S, lend, typed, wait_idle
from tests.support.loopback import loopback_only
from tests.support.processes import Federation
from tests.support.support_desk import CALLS, FRAMEWORKS, REPLY, ROOT, SupportDesk, write_examples
from zenmesh.contrib._versions import SUPPORTED

pytestmark = [pytest.mark.processes, pytest.mark.sandbox, pytest.mark.first]

CASES = Path(__file__).with_name("frameworks")
PARTS = 4  # on a loaded machine, all the cases in one test would come close to the Makefile's HANG_S
POLICY = '''
from dataclasses import dataclass
from zenmesh.agent import agent

@dataclass
class Question:
    topic: str

@agent()
def policy(task, question: Question) -> str:
    """Explain the refund policy."""
    return f"{question.topic} are refundable"

policy.run()
'''


def run_cases(files: list[str], home: Path, python: Path | None = None, **variables: str) -> str:
    """The cases share one process, because importing the frameworks takes longer than most of them do."""
    options = ["-c", "/dev/null", "--rootdir", CASES, "--noconftest", "--import-mode=importlib", "--tb=native"]
    plugins = ["-p", "anyio.pytest_plugin", "-p", "no:cacheprovider", "-p", "tests.support.less_garbage_collection"]
    command = [python or pypi.frameworks(), "-m", "pytest", *options, *plugins, *(CASES / one for one in files)]
    environment = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **variables}
    isolated = loopback_only(command, home=home, environment=environment)
    ran = subprocess.run(isolated, capture_output=True, text=True, timeout=1800)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


@pytest.mark.parametrize("part", range(PARTS))
def test_cases_that_need_no_nodes(tmp_path: Path, part: int) -> None:
    files = sorted(one.name for one in CASES.glob("*_cases.py"))[part::PARTS]
    skipped = re.findall(r", (\d+) skipped", run_cases(files, tmp_path))
    assert skipped == ["1"] * ("conformance_cases.py" in files), "only the conformance suite may skip its MCP case"


def test_the_oldest_supported_versions_work(tmp_path: Path) -> None:
    run_cases(["pattern_cases.py"], tmp_path, pypi.oldest_frameworks())


@pytest.mark.parametrize("extra", SUPPORTED)
def test_the_declared_versions_are_those_that_are_tested(extra: str) -> None:
    declared = "".join(SUPPORTED[extra])
    assert tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"][extra] == [
        declared
    ]
    assert f"`{declared}`" in (ROOT / "docs/reference/framework-adapters.md").read_text()
    requirement = Requirement(declared)
    oldest, newest = (
        Version(one.version)
        for python in (pypi.oldest_frameworks(), pypi.frameworks())
        for one in metadata.distributions(name=requirement.name, path=[str(pypi.libraries(python))])
    )
    assert [Version(one.version) for one in requirement.specifier if one.operator == ">="] == [oldest]
    assert newest in requirement.specifier


@pytest.mark.soak
def test_every_scenario_with_a_crash_at_every_point(tmp_path: Path) -> None:
    run_cases(["scenario_cases.py"], tmp_path, ZENMESH_EVERY_CRASH="1")


def test_an_application_calls_a_remote_tool_through_a_client(tmp_path: Path) -> None:
    (tmp_path / "policy.py").write_text(POLICY)
    with zenmesh.LocalFederation("shop") as mesh:
        mesh["shop"].lend("policy", [sys.executable, str(tmp_path / "policy.py")], mode="lines")
        mesh["shop"].lend("slow", ["sleep", "600"])
        run_cases(["applications.py"], tmp_path / "user", ZENMESH_HOME=str(mesh.directory / "shop"))


def test_agents_migrate_and_survive_a_kill_without_repeating_finished_calls(tmp_path: Path) -> None:
    """All three agents migrate during their second model request. Their new lender is killed during the refund."""
    examples = write_examples(tmp_path / "examples")
    program = shutil.copy(CASES / "all_frameworks.py", examples)
    (examples / "policy.py").write_text(POLICY)
    python, count = pypi.frameworks(), len(FRAMEWORKS)
    options = ["--mode", "lines", "--read", sysconfig.get_path("purelib"), "--read", str(examples)]
    released = {"model 1": threading.Event(), "refund A": threading.Event()}
    with SupportDesk(KEY) as desk, Federation(tmp_path) as federation:
        for event in released.values():
            desk.callback(event.set)
        desk.on_call = lambda call: call in released and released[call].wait(10 * TURN_S)
        alice, carol, bob = federation.form("alice", "carol", "bob")
        typed(bob, "lend", "policy", *options, "--", sys.executable, examples / "policy.py")
        wait_idle(bob, "policy")
        options += "--to", "bob", "--no-hosted"
        shared = ["--model-api", "openai", "--concurrency", str(count), *options, "--", str(python), str(program)]
        lend(alice, desk, "support", *shared)

        def wait_for(call: str, times: int) -> None:
            bob.wait_until(lambda _: desk.calls.count(call) >= times, f"{times} times {call}", 3 * TURN_S)

        with zenmesh.connect(bob.directory) as node:
            tasks = [node.submit("support", framework, subtask_depth=1) for framework in FRAMEWORKS]
            lend(carol, desk, "support", *shared)
            wait_for("model 1", count)
            alice.call("drain")
            wait_for("model 1", 2 * count)
            released["model 1"].set()
            wait_for("refund A", count)
            carol.kill()
            released["refund A"].set()
            carol.run()
            assert [task.result(timeout=3 * TURN_S) for task in tasks] == [REPLY] * count
            for task in tasks:
                assert [attempt["swarm"] for attempt in task.info["attempts"]] == ["alice", "carol"]
                assert "".join(item for item in task.stream(timeout=TURN_S) if isinstance(item, str)) == REPLY
                assert [one["type"] for one in bob.call("task/list", {"parent": task.id})["tasks"]] == ["policy"]
    assert Counter(desk.calls) == Counter([*(call for group in CALLS for call in group), "model 1"] * count)
    assert "Explain the refund policy." in str(desk.offered)
    assert not desk.refused
