"""Batches of a scenario reach the backlogs of lenders, and the checkers follow each of their tasks."""

import pytest

from chaos.checkers.tasks.lending import unfinished
from chaos.faults.dispatch import perform
from chaos.scenarios.actions import Batch, Crash, Left, Start, Task
from chaos.scenarios.scenario import Scenario
from chaos.simulator.runner import run
from chaos.simulator.world import SECOND, World
from chaos.workloads.workers import POOL
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.lender.backlog import Backlogs


def batch_and_crash(victim):
    actions = (
        Batch(at_ms=5_000, host="s1", count=100),
        Crash(at_ms=5_300, host=victim, leaves=Left.POWER_CUT),
        Start(at_ms=6_000, host=victim),
    )
    return Scenario(seed=1, swarms=3, govern=True, agents=("s2",), faults_s=8, settle_s=90, actions=actions)


@pytest.mark.parametrize("victim", ["s1", "s2"], ids=["borrower", "lender"])
def test_a_batch_survives_a_crash(victim, monkeypatch):
    waited, add = [], Backlogs.add
    monkeypatch.setattr(Backlogs, "add", lambda *arguments: waited.append(add(*arguments)) or waited[-1])
    assert run(batch_and_crash(victim)).violation is None
    assert sum(waited) > 50


def test_lost_task_of_a_batch_is_detected(monkeypatch):
    every = Tasks.all
    monkeypatch.setattr(Tasks, "all", lambda tasks: list(every(tasks))[1:])
    assert "s1 lost task" in str(run(batch_and_crash("s1")).violation)


def test_a_task_is_excused_only_while_all_agents_wait_for_a_borrower_outside_the_core():
    world = World(batch_and_crash("s1"))
    for host in world.hosts.values():
        world.start(host)
    away, lender, waiting = world.hosts.values()
    world.run(5 * SECOND)
    for _ in range(POOL.count):
        perform(world, Task(at_ms=0, host=away.name))
    world.run(world.now + SECOND // 20)
    perform(world, Crash(at_ms=0, host=away.name))
    perform(world, Task(at_ms=0, host=waiting.name))
    world.run(world.now + 60 * SECOND)
    assert unfinished(world, [lender, waiting]) == []
    assert [host for host, _ in unfinished(world, [away, lender, waiting])] == [waiting]
