"""Scenario files on real nodes: the guide's example through `zenmesh.testing`, and the actions of the format."""

from __future__ import annotations

import json
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.commands import conforms
from tests.support.documents import ROOT
from zenmesh import UsageError
from zenmesh.testing import ScenarioFailed, run_scenario

pytestmark = [pytest.mark.processes, pytest.mark.usefixtures("forks")]  # a run with own pools has no limit of memory

EXAMPLE = ROOT / "examples/testing"
MENDED = '    task.once("charge", lambda: charge(order), happened=lambda: is_charged(order))\n'


@pytest.fixture(autouse=True)
def own_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))


def faults_that_caused_a_retry(run) -> int:
    """The cut hits the oldest running task. On a slow machine, that is the retry of order A, and not order B."""
    return sum(any(task["retried"] for task in fault["disturbed"]) for fault in run["faults"])


def test_example_finds_its_injected_bug() -> None:
    with pytest.raises(ScenarioFailed, match=r"check: order A was charged [2-9] times") as failed:
        run_scenario(EXAMPLE / "billing.json")
    run = failed.value.run
    conforms(run, "chaos-live")
    first = run["results"][0]
    assert run["faults"][0]["what"] == f"{first['attempts'][0]['swarm']} is killed (kill -9)"
    assert run["faults"][1]["what"].startswith("cut: ")
    assert {"task": first["id"], "retried": True} in run["faults"][0]["disturbed"]
    assert faults_that_caused_a_retry(run) == 2
    assert [task["result"] for task in run["results"]] == ["receipt for A", "receipt for B"]
    assert {one["checker"] for one in run["violations"]} == {"check"}


@pytest.mark.soak
def test_example_passes_with_the_fix_from_the_guide(tmp_path: Path) -> None:
    folder = Path(shutil.copytree(EXAMPLE, tmp_path / "mended"))
    assert MENDED.strip() in (ROOT / "docs/guides/testing.md").read_text()
    (folder / "billing.py").write_text((EXAMPLE / "billing.py").read_text().replace("    charge(order)\n", MENDED))
    assert faults_that_caused_a_retry(run_scenario(folder / "billing.json")) == 2


def test_run_reports_moves_decisions_leaders_and_idle_actions(tmp_path: Path) -> None:
    actions = [
        {"do": "start", "at_ms": 0, "host": "s1"},
        {"do": "twin", "at_ms": 1, "host": "s1"},
        {"do": "task", "at_ms": 2, "host": "s1", "type": "slow"},  # first, or a late `upper` makes s1 the lender
        {"do": "write", "at_ms": 3, "host": "s1", "key": "plan"},
        {"do": "task", "at_ms": 4, "host": "s1", "type": "upper", "text": "hello"},
        {"do": "move", "at_ms": 1000, "host": "lender"},
        {"do": "pause", "at_ms": 4000, "host": "leader", "for_ms": 60_000},
        *({"do": "decide", "at_ms": 4100, "host": host, "for_ms": 120_000} for host in ("s1", "s2")),
    ]
    (tmp_path / "slow.py").write_text(
        "from zenmesh.agent import agent\nagent()(lambda task: task.resumed or task.sleep(600)).run()\n"
    )
    pools = [
        {"hosts": ["s1"], "type": "upper", "command": ["tr", "a-z", "A-Z"]},
        {"hosts": ["s2", "s3"], "type": "slow", "mode": "lines", "command": [sys.executable, "slow.py"]},
    ]
    file = tmp_path / "mine.json"
    file.write_text(json.dumps({"seed": 1, "swarms": 3, "faults_s": 12, "pools": pools, "actions": actions}))
    run = run_scenario(file, strict=False)
    happened = run["happened"]
    assert [(one["do"], one["why"]) for one in happened["did_nothing"]] == [
        ("start", "s1 is running"),
        ("twin", "only supported in simulated runs"),
    ]
    assert [task["result"] for task in run["results"]] == [True, "HELLO"]
    assert (happened["moves"]["done"], happened["decisions"]["approved"] >= 2) == (1, True)
    first, *later = (leader["swarm"] for leader in happened["leaders"])
    assert (run["faults"][0]["what"], bool(later)) == (f"{first} hangs (SIGSTOP)", True)
    assert run["swarms"][0]["acknowledged"] == 1
    assert (run["verdict"], [reason.split()[0] for reason in run["untested"]]) == ("passed", ["start", "twin"])


def test_client_options_reach_the_agent_and_a_vain_action_is_inconclusive(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data/step.txt").write_text("5")
    (tmp_path / "count.py").write_text(
        "import zenmesh\nfrom zenmesh.agent import agent\n"
        "step = lambda task: int((task.dir / 'step.txt').read_text())\n"
        "agent()(lambda task: zenmesh.connect().memory.incr('job/sum', step(task), once=task.key)).run()\n"
    )
    task = {"host": "s1", "type": "count", "dir": "data", "memory_prefix": "job/", "deadline_s": 120, "to": "s2"}
    propose = {"do": "propose", "host": "s1", "subject": "CUSTOM", "action": "deploy", "details": {"to": {"eu": 0.5}}}
    actions = [
        {"do": "task", "at_ms": 0, "name": "first", **task},
        {"do": "batch", "at_ms": 1, "count": 2, "after": "first", "input": [1], **task},
        {**propose, "at_ms": 2, "deadline_s": 3},
    ]
    pools = [{"hosts": ["s2"], "type": "count", "mode": "lines", "command": [sys.executable, "count.py"]}]
    scenario = {"seed": 1, "swarms": 2, "faults_s": 1, "policy": "operators", "pools": pools, "actions": actions}
    (file := tmp_path / "mine.json").write_text(json.dumps(scenario))
    with pytest.raises(ScenarioFailed, match="inconclusive") as raised:
        run_scenario(file)
    run = raised.value.run
    assert sorted(task["result"] for task in run["results"]) == [5, 10, 15]
    assert (run["verdict"], run["happened"]["decisions"]["expired"]) == ("inconclusive", 1)
    assert [reason.split()[0] for reason in run["untested"]] == ["propose"]


def test_invalid_scenario_file_is_a_usage_error(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="No such file"):
        run_scenario(tmp_path / "missing.json")
