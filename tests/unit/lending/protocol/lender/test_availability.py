"""A lender's availability: hours, drains, changed pools, and priorities."""

from __future__ import annotations

import time
from datetime import UTC, datetime
from typing import Any

import pytest

from lending.agents.local_time import local_time
from lending.protocol.commands.task_commands import Drain, GetAgents
from lending.protocol.common.schedule import DAY_S, WEEK_S, Zone, parse_schedule
from lending.protocol.effects.agent_io import (
    AgentReady,
    LocalTime,
    PoolsChanged,
)
from lending.protocol.migration.draining import GetDrain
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
from tests.support.outcomes import mentions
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
def test_schedule_opening_hours(text: str, day: int, hour: int, is_open: bool, for_hours: int | None) -> None:
    schedule, at = parse_schedule(text), 2900 * WEEK_S + MONDAY_S + day * DAY_S + hour * 3600
    assert (schedule.is_open(at), schedule.changes_in_s(at)) == (is_open, for_hours and for_hours * 3600)


@pytest.mark.parametrize("text", ["nights", "Mon 19-7", "Mon-", "25:00-03:00", "10:60-11:00", "Mo"])
def test_a_bad_schedule_is_refused_with_an_example(text: str) -> None:
    with pytest.raises(ValueError, match="format such as"):
        parse_schedule(text)


@pytest.mark.parametrize(
    ("text", "shift_h", "changes_h"),
    [
        ("22:00-07:00", 1, [6, 21]),
        ("22:00-07:00", -1, [8, 23]),
        ("02:30-04:00", 1, [2, 3]),  # the clocks skip its start
        ("02:10-02:50", 1, [25 + 1 / 6, 25 + 5 / 6]),  # they skip all of it
        ("00:00-02:00", -1, [3, 25]),
    ],
)
def test_schedule_follows_daylight_saving_changes(text: str, shift_h: int, changes_h: list[float]) -> None:
    schedule, zone = parse_schedule(text), Zone(0, ((2 * 3600, shift_h * 3600),))
    first = schedule.next_change_s(0, zone)
    assert [first / 3600, schedule.next_change_s(first, zone) / 3600] == pytest.approx(changes_h)


def test_upcoming_local_utc_offset_changes_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patched:
        patched.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        found = local_time(1_800_000_000)
    time.tzset()
    spring, autumn = (int(datetime(2027, *day, 1, tzinfo=UTC).timestamp()) for day in ((3, 28), (10, 31)))
    assert found == LocalTime(utc_offset_s=3600, shifts=((spring, 7200), (autumn, 3600)))


@pytest.mark.long
def test_a_task_waits_for_the_window_and_moves_at_its_end() -> None:
    """The simulation starts on a Friday at 08:00 UTC."""
    sim, agents = lenders(beta=pool(available="Fri 10:01-10:02", cost_milli=500), gamma=pool())
    tell(sim, "beta", LocalTime(utc_offset_s=7200))
    assert ended(sim, submit(sim, "beta"), "beta")["swarm"] == "beta", "hours do not bind its own tasks"
    ask(sim, "gamma", Drain())
    agents.takes = 90 * SECOND
    task = submit(sim)
    sim.world.run(5 * SECOND)
    assert mentions(shown(sim, task)["reason"], "opens Fri 10:01 UTC+02:00", "0.5 an hour")
    sim.world.run_until(lambda: len(agents.runs) == 2)
    ask(sim, "gamma", Drain(undo=True))
    sim.world.run(65 * SECOND)
    assert [(run.host, run.began // SECOND) for run in agents.runs[1:]] == [("beta", 60), ("gamma", 120)]


@pytest.mark.long
def test_a_drain_outlives_a_restart_until_it_is_undone() -> None:
    sim, _ = lenders(beta=pool())
    ask(sim, "beta", Drain())
    restart(sim, "beta")
    task = submit(sim)
    assert (task["state"], ask(sim, "beta", GetDrain())["draining"]) == ("QUEUED", True)
    ask(sim, "beta", Drain(undo=True))
    restart(sim, "beta")
    assert ended(sim, task)["state"] == "DONE"


@pytest.mark.long
def test_a_drain_tries_again_when_there_is_room() -> None:
    sim, agents = lenders(beta=pool(), gamma=pool())
    submit(sim, swarm="gamma")
    agents.takes = 50 * SECOND
    task = submit(sim)
    assert [move["state"] for move in ask(sim, "beta", Drain(wait=True))["migrations"]] == ["ABORTED", "DONE"]
    assert ended(sim, task)["swarm"] == "gamma"


@pytest.mark.long
@pytest.mark.parametrize("pools", [(), (pool(lend_to=("gamma",)),)])
def test_after_a_reload_the_running_task_ends_and_the_next_does_not_start(pools: tuple[Any, ...]) -> None:
    sim, agents = lenders(beta=pool())
    first, second = submit(sim), submit(sim)
    tell(sim, "beta", PoolsChanged(pools=pools))
    assert ended(sim, first)["state"] == "DONE"
    sim.world.run(5 * SECOND)
    assert (len(agents.runs), ask(sim, "alpha", GetAgents())["offers"]) == (1, [])
    tell(sim, "beta", PoolsChanged(pools=(pool(count=2),)))
    tell(sim, "beta", AgentReady(agent="indexer-2", type="indexer"))
    assert ended(sim, second)["state"] == "DONE"


@pytest.mark.long
@pytest.mark.parametrize("tenths", [7, 8])
def test_urgent_requests_go_first_and_starve_nobody(tenths: int) -> None:
    sim, agents = lenders(beta=pool(), delta=pool(type="other"))
    submit(sim, "beta")
    agents.takes = SECOND * tenths // 10
    low = submit(sim, "alpha", priority="low")
    for name in ("gamma", "delta") * 8:
        submit(sim, name, priority="critical")
    ended(sim, low)
    assert 3 <= [run.order.task for run in agents.runs].index(low["id"]) <= 7
