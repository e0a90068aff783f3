"""A delayed task starts at its start time, whatever happens to its borrower or to the clocks before then."""

from __future__ import annotations

import pytest

from lending.protocol.borrower.api import submission
from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.borrower.scheduling import delays
from lending.protocol.commands.task_commands import TaskList, TaskStop, TaskSubmit
from tests.support.backed import SPARE, backed, take_over
from tests.support.borrower import ask, batch, pool, refused, show, sim_of, submit, wait
from tests.support.lenders import pass_days
from tests.support.shared_fleet import shared_fleet
from wire.time import SECOND

DAY_S = 24 * 3600


@pytest.fixture
def mesh():
    return sim_of({"beta": (pool(),)})


def waited_s(task: dict) -> int:
    return (task["attempts"][0]["started_ms"] - task["submitted_ms"]) // 1000


def test_a_delay_survives_a_restart_and_the_deadline_counts_from_its_end(mesh) -> None:
    sim, agents = mesh
    agents.takes = 100 * SECOND
    task = submit(sim, delay_s=8, deadline_s=3)
    assert (task["state"], task["reason_code"]) == ("QUEUED", "delayed")
    assert task["starts_ms"] == task["submitted_ms"] + 8000
    sim.world.run(2 * SECOND)
    sim.restart("alpha")
    ended = wait(sim, task)
    assert (waited_s(ended), ended["error_code"], ended["starts_ms"]) == (8, "deadline_passed", None)
    assert (ended["ended_ms"] - ended["submitted_ms"]) // 1000 == 11


@pytest.mark.long
def test_only_clocks_that_agree_shorten_a_long_delay(mesh) -> None:
    sim, agents = mesh
    task = submit(sim, delay_s=7 * DAY_S)
    sim.restart("alpha")
    pass_days(sim, 2)
    sim.world.run(15 * SECOND)
    sim["alpha"].clock_skew_ms += 6 * DAY_S * 1000
    sim.world.run(30 * SECOND)
    assert (show(sim, task)["reason_code"], agents.runs) == ("delayed", [])
    sim["alpha"].clock_skew_ms -= 6 * DAY_S * 1000
    pass_days(sim, 5)  # as if all machines had slept
    assert wait(sim, task)["state"] == "DONE"


def test_setting_the_clock_back_does_not_extend_a_delay(mesh) -> None:
    sim, agents = mesh
    submit(sim, delay_s=5)
    pass_days(sim, -0.01)
    sim.world.run(4 * SECOND)
    assert not agents.runs
    sim.world.run(2 * SECOND)
    assert len(agents.runs) == 1


def test_a_retry_keeps_only_a_future_start_time(mesh) -> None:
    sim, agents = mesh
    agents.fails = lambda run: "no"
    task = submit(sim, delay_s=4)
    ask(sim, "alpha", TaskStop(task=task["id"]))

    def retry(task: dict) -> dict:
        return show(sim, {"id": ask(sim, "alpha", TaskRetry(tasks=(task["id"],)))["tasks"][0]["retried_as"]})

    assert (second := retry(task))["starts_ms"] == task["starts_ms"]
    assert (wait(sim, second)["state"], len(agents.runs)) == ("FAILED", 1)
    assert waited_s(wait(sim, retry(second))) == 0


def test_delayed_tasks_have_their_own_limit(mesh, monkeypatch) -> None:
    sim, _ = mesh
    monkeypatch.setattr(submission, "MAX_QUEUE", 1)
    monkeypatch.setattr(delays, "MAX_DELAYED", 3)
    first, *_ = ask(sim, "alpha", batch(3, delay_s=DAY_S))["tasks"]
    assert "at most 3 tasks can be delayed" in refused(sim, "alpha", TaskSubmit(type="indexer", delay_s=1)).message
    assert submit(sim, wait_s=60)["state"] == "DONE"
    ask(sim, "alpha", TaskStop(task=first["id"]))
    assert submit(sim, delay_s=1, wait_s=60)["state"] == "DONE"


@pytest.mark.long
def test_a_shared_task_keeps_its_start_time_through_a_failover() -> None:
    fleet = shared_fleet()
    task = fleet.submit(delay_s=30)
    fleet.kill_leader()
    assert (waited_s(fleet.wait(task)), len(fleet.agents.runs)) == (30, 1)


@pytest.mark.long
def test_a_backup_inherits_a_delayed_task() -> None:
    sim, agents = backed()
    task = submit(sim, delay_s=DAY_S)
    sim.world.run(5 * SECOND)
    take_over(sim)
    inherited = [row["starts_ms"] for row in ask(sim, SPARE, TaskList())["tasks"]]
    assert (inherited, agents.runs) == ([task["starts_ms"]], [])
