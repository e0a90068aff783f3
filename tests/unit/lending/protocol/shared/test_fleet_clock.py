"""Shared tasks follow the clocks of a majority of the voters, so one wrong clock expires nothing."""

from __future__ import annotations

import msgspec
import pytest

from chaos.scenarios.actions import Ask
from lending.protocol.commands.task_commands import TaskAnswer
from tests.support.lenders import Row
from tests.support.shared_fleet import NAMES, SharedFleet, shared_fleet
from tests.support.small_world import WALL_START_MS
from wire.time import SECOND

HOUR_MS, DAY_MS = 3_600_000, 86_400_000


@pytest.fixture
def fleet() -> SharedFleet:
    return shared_fleet()


def ask(fleet: SharedFleet, timeout_s: int, **fields: object) -> Row:
    work = msgspec.json.encode(Ask(at_ms=0, host="alpha", timeout_ms=1000 * timeout_s))
    task = fleet.submit(input=work, swarm=fleet.other, **fields)
    fleet.sim.world.run(SECOND)
    assert fleet.show(task)["question"]
    return task


def skew(fleet: SharedFleet, ms: int, *names: str) -> None:
    for name in names:
        fleet.sim[name].clock_skew_ms = ms
    fleet.sim.world.run(3 * SECOND)


@pytest.mark.matrix
@pytest.mark.parametrize("skew_ms", [HOUR_MS, -HOUR_MS])
@pytest.mark.parametrize("wrong", ["leader", "other"])
@pytest.mark.parametrize("is_one_offline", [True, False])
def test_a_question_times_out_on_time_despite_one_wrong_clock(
    fleet: SharedFleet, skew_ms: int, wrong: str, is_one_offline: bool
) -> None:
    task = ask(fleet, 12)
    if is_one_offline:
        fleet.sim.world.crash(fleet.sim[fleet.one])
    skew(fleet, skew_ms, getattr(fleet, wrong))
    fleet.sim.world.run(6 * SECOND)
    assert fleet.show(task)["question"]
    fleet.sim.world.run(3 * SECOND)
    assert not fleet.show(task)["question"]


@pytest.mark.long
def test_what_a_slow_leader_has_dated_does_not_expire_at_its_successor(fleet: SharedFleet) -> None:
    skew(fleet, -40 * DAY_MS, fleet.leader)
    done = fleet.wait(fleet.submit(key="paid", swarm=fleet.other))
    asking = ask(fleet, 300, deadline_s=60)
    fleet.agents.takes = 20 * SECOND
    running = fleet.start(swarm=fleet.one, deadline_s=60)
    assert abs(running["submitted_ms"] - WALL_START_MS - fleet.sim.world.now // 1000) < 2_000
    fleet.kill_leader()
    assert fleet.wait(running)["state"] == "DONE"
    fleet.ask(TaskAnswer(task=asking["id"], id=fleet.show(asking)["question"]["id"], value=b"7"))
    assert fleet.wait(asking)["state"] == "DONE"
    assert fleet.submit(key="paid")["id"] == done["id"]


@pytest.mark.long
def test_a_voter_that_starts_with_a_wrong_clock_learns_the_time_before_it_can_lead(fleet: SharedFleet) -> None:
    sim = fleet.sim
    for name in NAMES:
        sim.world.crash(sim[name])
    sim[fleet.one].clock_skew_ms = HOUR_MS
    for name in fleet.one, fleet.other:
        sim.world.start(sim[name])
    sim.world.run(5 * SECOND)
    assert "clocks" in fleet.host(fleet.one).obstacle()
    sim.world.start(sim[fleet.leader])
    sim.world.run_until(lambda: not fleet.host(fleet.one).obstacle())
    assert abs(fleet.host(fleet.one).clock.reading.now(sim.world.now) - WALL_START_MS - sim.world.now // 1000) < 2_000


@pytest.mark.long
def test_the_fleet_follows_a_majority_of_the_clocks(fleet: SharedFleet) -> None:
    for skew_ms in HOUR_MS, -HOUR_MS:
        skew(fleet, skew_ms, fleet.one, fleet.other)
        assert abs(fleet.submit()["submitted_ms"] - skew_ms - WALL_START_MS - fleet.sim.world.now // 1000) < 2_000
