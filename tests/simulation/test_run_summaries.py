"""A simulated run says what happened and which actions did nothing. Its faults can aim at roles."""

from __future__ import annotations

import json
from typing import Any

import pytest

from chaos.fuzzing.minimize import without
from chaos.scenarios.actions import Crash, Cut, Task
from chaos.scenarios.named import named
from chaos.scenarios.scenario import Scenario, dump, load
from chaos.simulator.runner import Report, run
from wire.errors import UsageError


def scenario(*actions: dict[str, Any], **fields: Any) -> Scenario:
    return load(json.dumps({"seed": 7, "swarms": 3, "faults_s": 6, "actions": actions, **fields}).encode())


def held(scenario: Scenario) -> Report:
    report = run(scenario)
    assert report.violation is None
    return report


def did_nothing(report: Report) -> list[tuple[str, str]]:
    return [(one["do"], one["why"]) for one in report.summary.as_json()["did_nothing"]]


def test_task_and_move_without_agents_are_reported_as_no_ops() -> None:
    report = held(scenario({"do": "task", "at_ms": 3000, "host": "s1"}, {"do": "move", "at_ms": 3001, "host": "s2"}))
    assert did_nothing(report) == [("task", "no agent accepted the task"), ("move", "no agent is working on s2")]


def test_each_action_that_cannot_happen_has_its_reason() -> None:
    report = held(
        scenario(
            {"do": "start", "at_ms": 100, "host": "s1"},
            {"do": "crash", "at_ms": 200, "host": "s2", "for_ms": 1000},
            {"do": "write", "at_ms": 300, "host": "s2", "key": "early"},
            {"do": "cut", "at_ms": 400, "sources": ["s1"], "targets": ["s1"], "for_ms": 1},
            {"do": "pause", "at_ms": 500, "host": "lender", "for_ms": 1},
            {"do": "vote", "at_ms": 600, "host": "s1"},
            {"do": "write", "at_ms": 5000, "host": "s2", "key": "s2 is back"},
            {"do": "stop", "at_ms": 6000, "host": "s1"},
        )
    )
    assert did_nothing(report) == [
        ("start", "s1 is running"),
        ("write", "s2 is down"),
        ("cut", "the action does not specify two different hosts"),
        ("pause", "no task is running"),
        ("vote", "no proposal is waiting for s1's vote"),
        ("stop", "the action is scheduled at or after the end of the fault period (faults_s)"),
    ]


def test_fault_waits_for_a_lender_and_then_targets_it() -> None:
    crash = {"do": "crash", "at_ms": 1000, "host": "lender", "for_ms": 500}
    report = held(scenario(crash, {"do": "task", "at_ms": 3000, "host": "s1"}, agents=["s3"]))
    (hit,) = report.performed
    assert isinstance(hit, Crash)
    assert (hit.host, hit.at_ms >= 3000, did_nothing(report)) == ("s3", True, [])
    tasks = report.summary.as_json()["tasks"]
    assert (tasks["submitted"], tasks["done"], tasks["lent"], tasks["retried"]) == (1, 1, 1, 1)


def test_a_move_is_counted() -> None:
    actions = {"do": "task", "at_ms": 3000, "host": "s1"}, {"do": "move", "at_ms": 3000, "host": "lender"}
    report = held(scenario(*actions, agents=["s2", "s3"]))
    assert (report.summary.as_json()["moves"], did_nothing(report)) == (
        {"done": 1, "aborted": 0, "unfinished": 0},
        [],
    )


def test_a_leader_that_is_cut_off_is_replaced() -> None:
    cut = {"do": "cut", "at_ms": 3000, "sources": ["leader"], "targets": ["others"], "for_ms": 20_000}
    decide = [{"do": "decide", "at_ms": 9000, "host": host} for host in ("s1", "s2")]
    report = held(scenario(cut, *decide, govern=True, swarms=4, faults_s=20))
    happened = report.summary.as_json()
    first, second = (leader["swarm"] for leader in happened["leaders"])
    assert report.performed == (
        Cut(at_ms=3000, sources=(first,), targets=tuple(sorted({"s1", "s2", "s3", "s4"} - {first})), for_ms=20_000),
    )
    assert second != first
    assert happened["decisions"]["approved"] >= 1


def test_the_high_load_is_a_thousand_tasks_a_minute_for_a_hundred_agents() -> None:
    load = named("high-load")
    assert (load.swarms, len(load.agents) * load.agents_each, load.faults_s) == (10, 100, 60)
    assert sum(isinstance(action, Task) for action in load.actions) == 1000


def test_apart_scenario_isolates_all_three_swarms() -> None:
    cuts = [action for action in named("apart").actions if isinstance(action, Cut)]
    pairs = {(source, target) for cut in cuts for source in cut.sources for target in cut.targets}
    assert pairs == {("s1", "s2"), ("s1", "s3"), ("s2", "s3")}


def test_a_steady_load_has_its_rate() -> None:
    report = held(scenario(agents=["s2"], tasks_per_minute=40, writes_per_minute=60))
    assert report.summary.as_json()["tasks"]["done"] == 4


def test_a_role_outlives_the_removal_of_a_swarm() -> None:
    before = scenario({"do": "stop", "at_ms": 1, "host": "leader"})
    assert without(before, 1)["actions"] == before.actions


def test_a_scenario_with_pools_is_saved_whole_and_needs_real_processes() -> None:
    mine = scenario({"do": "task", "at_ms": 0, "host": "s1", "type": "a", "input": None}, pools=[{"type": "a"}])
    assert load(dump(mine)) == mine
    with pytest.raises(UsageError, match="chaos live"):
        run(mine)


@pytest.mark.parametrize(
    ("action", "fields", "said"),
    [
        ({"do": "start", "host": "leader"}, {}, "for_ms"),
        ({"do": "stop", "host": "others"}, {}, "only be used in a list"),
        ({"do": "task", "host": "s1", "type": "a"}, {}, "no pool has the type 'a'"),
        ({"do": "task", "host": "s1", "input": 1}, {}, "require an agent type"),
        ({"do": "stop", "host": "s1"}, {"pools": [{"hosts": ["s4"]}]}, "unknown host 's4'"),
        ({"do": "stop", "host": "s1"}, {"pools": [{"hosts": "s1"}]}, "hosts must be a list"),
        ({"do": "stop", "host": "s1"}, {"tasks_per_minute": 1}, "in the agents field"),
        ({"do": "stop", "host": "s1"}, {"lans": [["s1"], ["s2"]]}, "exactly one"),
    ],
)
def test_invalid_scenario_reports_the_mistake(action: dict[str, Any], fields: dict[str, Any], said: str) -> None:
    with pytest.raises(UsageError, match=said):
        scenario({"at_ms": 0, **action}, **fields)
