"""When a lender takes work and whose: hours, drains, changed pools, and priorities."""

from __future__ import annotations

from typing import Any

import pytest

from mesh.protocol.agent_io import (
    AgentReady,
    LocalTime,
    PoolsChanged,
)
from mesh.protocol.schedule import DAY_S, WEEK_S, parse_schedule
from mesh.protocol.work.commands import Drain, GetAgents
from mesh.protocol.work.migration.draining import GetDrain
from tests.support.lenders import (
    ask,
    ended,
    lenders,
    pool,
    restart,
    shown,
    submit,
    tell,
)
from wire.time import SECOND

MONDAY_S = 4 * DAY_S
NIGHTS = "Mon-Fri 19:00-07:00"


@pytest.mark.parametrize(
    ("text", "day", "hour", "is_open", "for_hours"),
    [
        (NIGHTS, 0, 3, False, 16),
        (NIGHTS, 0, 19, True, 12),
        (NIGHTS, 5, 6, True, 1),
        (NIGHTS, 5, 7, False, 60),
        (NIGHTS + "; saturday, Sun", 4, 20, True, 52),
        ("Sun 22:00 - 2:00", 0, 1, True, 1),
        ("Fri-Mon", 6, 0, True, 48),
        ("00:00-24:00", 2, 5, True, None),
    ],
)
def test_schedules(text: str, day: int, hour: int, is_open: bool, for_hours: int | None) -> None:
    schedule, at = parse_schedule(text), 2900 * WEEK_S + MONDAY_S + day * DAY_S + hour * 3600
    assert (schedule.is_open(at), schedule.changes_in_s(at)) == (is_open, for_hours and for_hours * 3600)


@pytest.mark.parametrize("text", ["nights", "Mon 19-7", "Mon-", "25:00-03:00", "10:60-11:00", "Mo"])
def test_a_bad_schedule_is_refused_with_an_example(text: str) -> None:
    with pytest.raises(ValueError, match="write it like"):
        parse_schedule(text)


def test_a_task_waits_for_the_window_and_moves_at_its_end() -> None:
    """The small world begins on a Friday at 08:00 UTC."""
    town, agents = lenders(beta=pool(available="Fri 10:01-10:02", cost_milli=500), gamma=pool())
    tell(town, "beta", LocalTime(utc_offset_s=7200))
    assert ended(town, submit(town, "beta"), "beta")["swarm"] == "beta", "hours do not bind its own tasks"
    ask(town, "gamma", Drain())
    agents.takes = 90 * SECOND
    task = submit(town)
    town.world.run(5 * SECOND)
    assert "the next window opens Fri 10:01 UTC+02:00, at 0.5 an hour" in shown(town, task)["reason"]
    town.world.run_until(lambda: len(agents.runs) == 2)
    ask(town, "gamma", Drain(undo=True))
    town.world.run(65 * SECOND)
    assert [(run.host, run.began // SECOND) for run in agents.runs[1:]] == [("beta", 60), ("gamma", 120)]


def test_a_drain_outlives_a_restart_until_it_is_undone() -> None:
    town, _ = lenders(beta=pool())
    ask(town, "beta", Drain())
    restart(town, "beta")
    task = submit(town)
    assert (task["state"], ask(town, "beta", GetDrain())["draining"]) == ("QUEUED", True)
    ask(town, "beta", Drain(undo=True))
    restart(town, "beta")
    assert ended(town, task)["state"] == "DONE"


def test_a_drain_tries_again_when_there_is_room() -> None:
    town, agents = lenders(beta=pool(), gamma=pool())
    submit(town, swarm="gamma")
    agents.takes = 50 * SECOND
    task = submit(town)
    assert [move["state"] for move in ask(town, "beta", Drain(wait=True))["migrations"]] == ["ABORTED", "DONE"]
    assert ended(town, task)["swarm"] == "gamma"


@pytest.mark.parametrize("pools", [(), (pool(lend_to=("gamma",)),)])
def test_after_a_reload_the_running_task_ends_and_the_next_does_not_start(pools: tuple[Any, ...]) -> None:
    town, agents = lenders(beta=pool())
    first, second = submit(town), submit(town)
    tell(town, "beta", PoolsChanged(pools=pools))
    assert ended(town, first)["state"] == "DONE"
    town.world.run(5 * SECOND)
    assert (len(agents.runs), ask(town, "alpha", GetAgents())["offers"]) == (1, [])
    tell(town, "beta", PoolsChanged(pools=(pool(count=2),)))
    tell(town, "beta", AgentReady(agent="indexer-2", type="indexer"))
    assert ended(town, second)["state"] == "DONE"


def test_urgent_requests_go_first_and_starve_nobody() -> None:
    town, agents = lenders(beta=pool(), delta=pool(type="other"))
    submit(town, "beta")
    agents.takes = SECOND * 7 // 10
    low = submit(town, "alpha", priority="low")
    for name in ("gamma", "delta") * 8:
        submit(town, name, priority="critical")
    ended(town, low)
    assert 3 <= [run.order.task for run in agents.runs].index(low["id"]) <= 7
