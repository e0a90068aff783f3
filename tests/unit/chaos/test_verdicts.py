"""A run that did not test what its author wrote is inconclusive. Generated schedules are exempt."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest

from chaos.live.checks import Evidence, alone
from chaos.live.missed_faults import missed_faults
from chaos.live.named import make_plan, scenario_of
from chaos.live.timeline import StoryStep
from chaos.scenarios.actions import Crash, Decide, Move, Task, Write
from chaos.scenarios.named import named
from chaos.scenarios.scenario import Scenario, dump
from chaos.scenarios.summary import Summary
from tests.support.commands import command, conforms

SKIPPED = {"do": "start", "at_ms": 500, "host": "s1"}


def replay(folder: Path, fields: dict[str, Any], *options: str) -> tuple[int, str, list[str]]:
    """Return the exit code, the verdict, and the first word of each untested action."""
    (file := folder / "mine.json").write_text(json.dumps({"seed": 1, "swarms": 2, "faults_s": 1, **fields}))
    ran = command("chaos", "replay", str(file), "--json", *options)
    conforms(ran.json, "chaos-replay")
    return ran.code, ran.json["verdict"], [reason.split()[0] for reason in ran.json["untested"]]


def test_skipped_action_is_inconclusive_unless_the_user_opts_out(tmp_path: Path) -> None:
    page = tmp_path / "page.html"
    assert replay(tmp_path, {"actions": [SKIPPED]}, "--trace", str(page)) == (9, "inconclusive", ["start"])
    assert "<title>scenario: inconclusive" in page.read_text()
    firsts = [line.split()[0] for line in command("chaos", "replay", str(tmp_path / "mine.json")).out.splitlines()]
    assert ("inconclusive" in firsts, "passed" in firsts) == (True, False)
    assert replay(tmp_path, {"actions": [SKIPPED]}, "--no-strict") == (0, "passed", ["start"])


@pytest.mark.long
@pytest.mark.parametrize(
    ("fields", "outcome"),
    [
        ({}, (9, "inconclusive", ["the"])),
        ({"actions": [SKIPPED], "digest": "0" * 32}, (0, "passed", [])),
        ({"actions": [SKIPPED], "name": "random"}, (0, "passed", [])),
        ({"actions": [{"do": "stop", "at_ms": 0, "host": "s1"}], "writes_per_minute": 600}, (0, "passed", [])),
    ],
)
def test_only_written_actions_count(tmp_path: Path, fields: dict[str, Any], outcome: tuple[Any, ...]) -> None:
    assert replay(tmp_path, fields) == outcome


@pytest.mark.long
def test_edited_built_in_scenario_is_judged_by_the_edits(tmp_path: Path) -> None:
    saved = json.loads(dump(named("happy-path", swarms=2, faults_s=3)))
    assert replay(tmp_path, saved) == (0, "passed", [])
    assert replay(tmp_path, saved | {"actions": [*saved["actions"], SKIPPED]}) == (9, "inconclusive", ["start"])


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "lines"),
    [("random", []), ("mine", ["start at 500 ms and 1 more had no effect"])],
)
def test_only_written_actions_are_listed_when_skipped(tmp_path: Path, name: str, lines: list[str]) -> None:
    scenario = {"name": name, "seed": 1, "swarms": 2, "faults_s": 1, "actions": [SKIPPED, SKIPPED | {"at_ms": 600}]}
    (file := tmp_path / "mine.json").write_text(json.dumps(scenario))
    printed = command("chaos", "replay", str(file), "--no-strict").out
    assert re.findall(r"^skipped +([^:\n]*)", printed, re.MULTILINE) == lines, printed


@pytest.mark.long
@pytest.mark.parametrize(("policy", "untested"), [("reject", []), ("operators", ["propose"])])
def test_proposal_must_be_decided(tmp_path: Path, policy: str, untested: list[str]) -> None:
    details = {"swarm": "s2", "weight": 2}
    propose = {"do": "propose", "at_ms": 3_000, "host": "leader", "action": "set_weight", "details": details}
    fields = {"govern": True, "policy": policy, "faults_s": 8, "actions": [{**propose, "deadline_s": 2}]}
    assert replay(tmp_path, fields)[2] == untested


@pytest.mark.parametrize(("state", "count"), [("DONE", 0), ("ABORTED", 1), ("REQUEST", 1)])
def test_move_must_finish(state: str, count: int) -> None:
    scenario, summary = Scenario(seed=1, swarms=2, actions=(Move(at_ms=0, host="s1"),)), Summary()
    summary.started(scenario.actions[0], "0a")
    summary.note("s1", "move", {"id": "0a", "state": state})
    assert len(summary.untested(scenario, scenario.actions)) == count


@pytest.mark.parametrize(
    ("host", "writes", "other_fault_hit", "is_missed"),
    [
        ("lender", True, True, True),
        ("s2", False, False, True),
        ("s2", False, True, False),
        ("s2", True, False, False),
    ],
)
def test_fault_must_disturb_a_task(host: str, writes: bool, other_fault_hit: bool, is_missed: bool) -> None:
    crash, step = Crash(at_ms=5, host=host), StoryStep(wall_ms=5, text="killed", killed=("s2",))
    actions = (Task(at_ms=0, host="s1", type="a"), crash, *[Write(at_ms=0, host="s1", key="k")] * writes)
    scenario = Scenario(seed=1, swarms=2, pools=({"type": "a"},), actions=actions)
    disturbed = [(step, {}), (step, {"0a": False} if other_fault_hit else {})]
    assert list(missed_faults(scenario, disturbed, {0: crash})) == [crash] * is_missed


@pytest.mark.parametrize(("name", "proposers"), [("apart", 3), ("byzantine", 3)])
def test_built_in_live_scenario_proposes_during_its_fault(name: str, proposers: int) -> None:
    fault, *others = scenario_of(make_plan(name, seed=1, swarms=None, seconds=30)).actions
    decisions = [action for action in others if isinstance(action, Decide)]
    assert len({action.host for action in decisions} - {getattr(fault, "host", None)}) == proposers
    assert all(fault.at_ms < action.at_ms < fault.at_ms + fault.for_ms for action in decisions)


@pytest.mark.parametrize(("proposed_ms", "approved_ms", "count"), [(20, 30, 1), (20, 60, 0), (5, 30, 0)])
def test_isolated_swarm_must_not_approve_its_own_proposal(proposed_ms: int, approved_ms: int, count: int) -> None:
    line = {"kind": "proposal", "proposal": "0a", "action": "set_priority"}
    lines = [
        {**line, "wall_ms": proposed_ms, "step": "proposed"},
        {**line, "wall_ms": approved_ms, "step": "APPROVED"},
    ]
    evidence = Evidence(swarms=["s1", "s2"], traced={"s1": lines}, isolated=[("s1", 10, 50)])
    assert len(list(alone(evidence))) == count
