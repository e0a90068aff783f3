"""A scenario becomes the configuration of real nodes, or is refused. Its own check judges the results."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

import pytest

from chaos.live.cluster import LiveCluster
from chaos.live.named import STORIES, make_plan, scenario_of
from chaos.live.settings import settings_of
from chaos.live.user_check import run_check
from chaos.scenarios.scenario import Scenario, dump, load
from chaos.simulator.runner import run
from tests.support.commands import command
from tests.support.documents import ROOT


def test_a_pool_goes_to_its_hosts_and_finds_its_program_beside_the_scenario(tmp_path: Path) -> None:
    (tmp_path / "agent.py").touch()
    pool = {"hosts": ["s2"], "type": "mine", "command": ["python3", "agent.py", "other.py"]}
    settings = settings_of(Scenario(seed=1, swarms=2, pools=(pool,)), tmp_path)
    assert settings["s1"]["agents"] == []
    assert settings["s2"]["agents"][0]["command"] == ["python3", str(tmp_path / "agent.py"), "other.py"]


def test_the_config_of_a_scenario_adds_to_its_policy(tmp_path: Path) -> None:
    settings = settings_of(Scenario(seed=1, swarms=1, config={"voting": {"hook_timeout_s": 5}}), tmp_path)
    assert settings["s1"]["voting"] == {"default": "approve", "hook_timeout_s": 5}


@pytest.mark.parametrize(
    ("fields", "options", "said"),
    [
        ({"swarms": 17}, [], "at most 16"),
        ({"coders": ["s1"]}, [], "coders is only supported in simulated runs"),
        ({"config": {"listen": []}}, [], "listen cannot be set"),
        ({"config": {"profil": "wan"}}, [], "did you mean profile?"),
        ({"pools": [{"type": "a", "comand": ["cat"]}]}, [], "did you mean command?"),
        ({"pools": [{"type": "a", "command": ["cat"], "environment": "A"}]}, [], "environment"),
        ({"pools": [{"type": "a", "command": ["cat"], "hosts": []}]}, [], "pool 'a' is not assigned to any host"),
        ({"check": ["check.py"]}, [], "line 1, check: 'check.py' is not an executable program"),
        ({"check": ["./mine.json"]}, [], "check: './mine.json' is not an executable program"),
        ({}, ["--for", "3s"], "cannot be used with a scenario file"),
    ],
)
def test_unrunnable_scenario_is_refused_before_anything_starts(
    tmp_path: Path, fields: dict[str, Any], options: list[str], said: str
) -> None:
    (file := tmp_path / "mine.json").write_text(json.dumps({"seed": 1, "swarms": 2, **fields}))
    ran = command("chaos", "live", str(file), *options)
    assert (ran.code, ran.out) == (2, "")
    assert said in ran.err


@pytest.mark.parametrize("name", STORIES)
def test_a_named_run_is_a_scenario_that_can_be_saved(name: str) -> None:
    scenario = scenario_of(make_plan(name, seed=1, swarms=None, seconds=30.0))
    assert load(dump(scenario)) == scenario
    assert all(action.at_ms < scenario.faults_s * 1_000 for action in scenario.actions)
    assert list(settings_of(scenario, ROOT)) == list(scenario.hosts)


@pytest.mark.long
@pytest.mark.parametrize("name", ["apart", "byzantine", "recovery", "leader"])
def test_the_simulator_runs_a_named_live_scenario(name: str) -> None:
    assert run(scenario_of(make_plan(name, seed=1, swarms=3, seconds=8.0))).violation is None


def test_the_high_load_is_a_thousand_tasks_a_minute_for_a_hundred_agents() -> None:
    load = scenario_of(make_plan("high-load", seed=1, swarms=None, seconds=60.0))
    assert (load.swarms, len(load.agents) * load.agents_each, load.tasks_per_minute) == (10, 100, 1000)


@pytest.mark.parametrize(
    ("program", "lines"),
    [
        ("import json, sys; assert json.load(sys.stdin)['homes'].keys() == {'s1'}; print('fine')", []),
        ("import sys; print(*range(20), sep='\\n'); sys.exit(1)", [str(number) for number in range(10, 20)]),
        ("raise SystemExit(3)", [f"{sys.executable} exited with code 3"]),
    ],
)
def test_a_check_fails_by_its_exit_code_and_says_why(tmp_path: Path, program: str, lines: list[str]) -> None:
    cluster = LiveCluster(["s1"], None, tmp_path, print)
    assert [what for _, what in run_check([sys.executable, "-S", "-c", program], tmp_path, cluster)] == lines


def test_a_check_that_cannot_be_run_fails(tmp_path: Path) -> None:
    ((_, what),) = run_check(["./missing"], tmp_path, LiveCluster(["s1"], None, tmp_path, print))
    assert what.startswith("failed to run ./missing")


def test_the_guide_shows_the_files_of_the_example() -> None:
    guide = (ROOT / "docs/guides/testing.md").read_text()
    for name in ("billing.py", "billing.json", "check.py"):
        assert (ROOT / "examples/testing" / name).read_text() in guide
