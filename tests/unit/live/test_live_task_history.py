"""Attempts, checkpoints, once-only actions and disturbed tasks are derived from the nodes' traces alone."""

from __future__ import annotations

import json
from typing import Any

import pytest

from chaos import timeline
from chaos.live.conditions import LinkConditions
from chaos.live.timeline import StoryStep, disturbed_tasks
from chaos.live.user_traces import own_page
from chaos.scenarios.actions import Crash, Pay, Turn
from chaos.scenarios.scenario import Scenario
from chaos.simulator.runner import run
from tests.support.task_traces import (
    BEGIN,
    CRASHED,
    CUT_OFF,
    STEPS,
    TRACES,
    UNTOUCHED,
    double_charge_page,
    lease,
    task,
)


def data_of(page: str) -> dict[str, Any]:
    return json.loads(page.partition('id="data">')[2].partition("</script>")[0])


def test_attempts_end_separately_for_the_borrower_and_the_lender() -> None:
    data = data_of(double_charge_page())
    assert data["hosts"] == ["shop", "east", "west"]
    times = {
        task["id"]: [
            (one["lender"], one["outcome"], *(one[name] // 1_000 for name in ("began", "ended", "stopped")))
            for one in task["attempts"]
        ]
        for task in data["tasks"]
    }
    assert list(times.items()) == [
        (CRASHED, [("east", "LOST", 200, 3_500, 2_000), ("west", "DONE", 3_600, 9_000, 8_990)]),
        (CUT_OFF, [("west", "LOST", 10_100, 21_000, 24_000), ("east", "DONE", 21_100, 28_000, 27_990)]),
        (UNTOUCHED, [("east", "DONE", 12_100, 13_000, 12_990)]),
    ]
    assert [[step[1] for step in one["steps"]] for one in data["tasks"][1]["attempts"]] == [
        ["checkpoint", "checkpoint", "effect", "effect"],
        ["checkpoint", "effect", "effect", "effect"],
    ]


def test_each_fault_lists_the_tasks_that_it_disturbed() -> None:
    assert [tasks for _, tasks in disturbed_tasks(STEPS, TRACES)] == [{CRASHED: True}, {CUT_OFF: True}, {}]


@pytest.mark.parametrize(("towards", "tasks"), [("shop", {UNTOUCHED: False}), ("west", {})])
def test_slow_link_disturbs_only_the_tasks_that_use_it(towards: str, tasks: dict[str, bool]) -> None:
    way = LinkConditions(delay_ms=50)
    slow = StoryStep(wall_ms=BEGIN + 12_500, text="slow", worse=("east",), towards=(towards,), way=way)
    steps = [slow, StoryStep(wall_ms=BEGIN + 14_000, text="repaired", repairs="slow")]
    assert disturbed_tasks(steps, TRACES) == [(slow, tasks)]


def test_returned_reconnected_and_moved_attempts_are_not_retries() -> None:
    lines = [
        task(0, CRASHED, "RUNNING", swarm="north", attempt=1),
        task(1, CRASHED, "QUEUED", why="returned to the queue without being started"),
        task(2, CRASHED, "RUNNING", swarm="east", attempt=1),
        task(3, CRASHED, "QUEUED", why="the lender is unreachable"),
        task(4, CRASHED, "RUNNING", swarm="east", why="the lender reconnected"),
        task(5, CRASHED, "RUNNING", swarm="west", why="moved from east"),
        task(6, CRASHED, "DONE"),
    ]
    (shown,) = data_of(own_page({"shop": lines}))["tasks"]
    assert [(one["number"], one["lender"], one["outcome"]) for one in shown["attempts"]] == [
        (1, "east", "MOVED"),
        (1, "west", "DONE"),
    ]
    assert shown["notes"] == []


def test_late_result_supersedes_the_retry() -> None:
    shop = [
        task(0, CRASHED, "RUNNING", swarm="east", attempt=1),
        task(10, CRASHED, "QUEUED", why="the lender is unreachable"),
        task(11, CRASHED, "RUNNING", swarm="west", attempt=2),
        task(13, CRASHED, "DONE"),
    ]
    east = [lease(1, CRASHED, "BUSY"), lease(6, CRASHED, "IDLE") | {"why": "done"}]
    (shown,) = data_of(own_page({"shop": shop, "east": east, "west": [lease(12, CRASHED, "BUSY")]}))["tasks"]
    assert [(one["outcome"], one["finished"]) for one in shown["attempts"]] == [("LOST", True), ("SUPERSEDED", False)]


@pytest.mark.long
def test_nodes_record_checkpoints_and_once_only_actions() -> None:
    actions = (
        Pay(at_ms=2_000, host="s1", takes_ms=500),
        Turn(at_ms=2_000, host="s1", takes_ms=6_000),
        Crash(at_ms=6_000, host="s3", for_ms=500),
    )
    scenario = Scenario(seed=1, swarms=3, faults_s=12, agents=("s2",), coders=("s3",), actions=actions)
    report = run(scenario, keep=True)
    turn, pay = data_of(timeline.page(report.trace, scenario, title="", violations=()))["tasks"]
    assert [step[2].rpartition(" ")[2] for step in pay["attempts"][0]["steps"]] == ["started", "completed"]
    first, second = ([step[2] for step in one["steps"]] for one in turn["attempts"])
    assert (first[:2], second[0]) == (["checkpoint 1 saved", "checkpoint 1 received"], "resumed from a checkpoint")
    assert report.digest == run(scenario).digest
