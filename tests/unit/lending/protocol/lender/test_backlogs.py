"""Short tasks of a batch are queued at the lender. Priorities, fairness, cancelling and recovery still work."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from msgspec import Raw

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import Drain, GetLeases, TaskItem, TaskStop, TaskSubmit, TaskSubmitMany
from lending.protocol.lender.runs import Runs
from lending.protocol.messages.task_messages import MAX_AHEAD, MAX_AHEAD_INPUT, TaskOrder, TaskResult
from mesh.protocol.outbox import pack
from tests.support.cases import in_soak
from tests.support.lenders import Tap, ask, ended, lenders, pool, shown
from wire.time import MILLISECOND, SECOND
from wire.types import Channel, MessageType


def quick(slow=(), **pools):
    """Return a simulation whose agents echo their input after 2 ms, or after 20 s if it is in `slow`."""
    sim, agents = lenders(**(pools or {"beta": pool()}))
    plan = agents.plan

    def by_input(run):
        plan(run)
        run.takes = 20 * SECOND if int(run.order.input) in slow else 2 * MILLISECOND

    agents.plan, agents.work = by_input, lambda run: run.order.input
    return sim, agents


def batch(sim, count, name="alpha", width=1):
    items = tuple(TaskItem(input=Raw(b"%*d" % (width, number))) for number in range(count))
    return ask(sim, name, TaskSubmitMany(type="indexer", items=items))["tasks"]


def active(sim):
    return sim.node("alpha").services.find(TaskStore).all_active()


def finished(sim):
    sim.world.run_until(lambda: not active(sim), 300 * SECOND)
    return sim.node("alpha").services.find(Tasks).all()


def until_runs(sim, agents, count):
    for _ in range(5000):
        if len(agents.runs) < count:
            sim.world.run(MILLISECOND)
    assert len(agents.runs) >= count


def inputs(agents):
    return [int(run.order.input) for run in agents.runs]


@pytest.mark.long
def test_quick_tasks_follow_each_other_without_a_round_trip():
    sim, agents = quick()
    batch(sim, 150)
    assert [(task.value, task.attempt) for task in finished(sim)] == [(b"%d" % n, 1) for n in range(150)]
    assert inputs(agents) == list(range(150))
    assert {agents.runs[n + 1].began - agents.runs[n].ended for n in range(100, 149)} == {500}
    sim.world.run(SECOND)
    assert ask(sim, "beta", GetLeases())["lent"] == []


@pytest.mark.parametrize(("slow", "width"), [(range(4), 1), ((), MAX_AHEAD_INPUT + 1)], ids=["slow", "large"])
def test_other_tasks_wait_at_the_borrower(slow, width):
    sim, _ = quick(slow)
    tap = Tap(sim)
    batch(sim, 4, width=width)
    finished(sim)
    assert [order.ahead for order in tap.to("beta", MessageType.TASK, TaskOrder)] == [False] * 4


@pytest.mark.long
def test_tasks_behind_a_slow_one_go_to_another_agent_and_lose_no_attempt():
    sim, agents = quick([60], beta=pool(count=2))
    tap = Tap(sim)
    batch(sim, 120)
    sim.world.run(2 * SECOND)
    assert [task.input for task in active(sim)] == [b"60"]
    assert any(result.unstarted for result in tap.to("alpha", MessageType.TASK_RESULT, TaskResult))
    assert {(task.attempt, len(task.attempts)) for task in finished(sim)} == {(1, 1)}
    assert sorted(inputs(agents)) == list(range(120))
    measured = sim.node("alpha").services.find(Tasks).metrics.types["indexer"]
    assert sum(measured.waiting.counts) == sum(measured.running.counts) == 120


@pytest.mark.long
@pytest.mark.parametrize(("name", "priority"), [("alpha", "high"), ("gamma", "normal")])
def test_an_urgent_task_and_another_borrower_wait_for_one_backlog_at_most(name, priority):
    sim, agents = quick()
    batch(sim, 300)
    until_runs(sim, agents, 60)
    ended(sim, ask(sim, name, TaskSubmit(type="indexer", input=b"-1", priority=priority)), name)
    assert inputs(agents).index(-1) <= 61 + MAX_AHEAD
    finished(sim)
    assert sorted(inputs(agents)) == list(range(-1, 300))


@pytest.mark.long
@pytest.mark.parametrize("number", [60, 63], ids=["at work", "waiting"])
def test_a_cancel_ends_one_task_and_repeats_no_other(number):
    sim, agents = quick([60])
    tasks = batch(sim, 100)
    until_runs(sim, agents, 61)
    assert shown(sim, tasks[63])["swarm"] == "beta"
    ask(sim, "alpha", TaskStop(task=tasks[number]["id"]))
    assert [n for n, task in enumerate(finished(sim)) if task.state != "DONE"] == [number]
    assert sorted(inputs(agents)) == [n for n in range(100) if n == 60 or n != number]


@pytest.mark.long
def test_drain_moves_the_run_and_returns_the_backlog():
    sim, agents = quick([60], beta=pool(), gamma=pool(count=2))
    ask(sim, "gamma", Drain())
    batch(sim, 62 + 8)
    until_runs(sim, agents, 61)
    ask(sim, "gamma", Drain(undo=True))
    ask(sim, "beta", Drain(wait=True))
    assert [(task.at, task.attempt) for task in finished(sim)[60:]] == [("gamma", 1)] * 10


@pytest.mark.long
def test_a_backlog_that_comes_back_after_a_cancel_loses_no_attempt():
    sim, agents = quick([60])
    tasks = batch(sim, 100)
    until_runs(sim, agents, 61)
    ask(sim, "gamma", TaskSubmit(type="indexer", input=b"-1"))
    sim.world.run(50 * MILLISECOND)
    ask(sim, "alpha", TaskStop(task=tasks[60]["id"]))
    assert {task.attempt for task in finished(sim)} == {1}


@pytest.mark.long
def test_a_run_that_moved_while_its_borrower_was_away_is_not_lost_for_its_backlog():
    sim, agents = quick([60], beta=pool(), gamma=pool())
    world = sim.world
    ask(sim, "gamma", Drain())
    batch(sim, 70)
    until_runs(sim, agents, 61)
    world.partition([sim["alpha"]], [sim["beta"], sim["gamma"]])
    ask(sim, "gamma", Drain(undo=True))
    world.run(SECOND)
    ask(sim, "beta", Drain())
    world.run(8 * SECOND)
    world.heal()
    world.partition([sim["alpha"]], [sim["beta"]])
    world.run_until(lambda: any(task.at == "gamma" for task in active(sim)))
    world.heal()
    moved = finished(sim)[60]
    assert (moved.attempt, [(attempt.swarm, attempt.cause) for attempt in moved.attempts[1:]]) == (
        1,
        [("gamma", "done")],
    )


def test_a_borrower_cannot_fill_the_lender():
    sim, agents = quick([0])
    tap = Tap(sim)
    batch(sim, 1)
    until_runs(sim, agents, 1)
    (first,) = tap.to("beta", MessageType.TASK, TaskOrder)
    large = TaskOrder(first.lease, "large", "t", "k", bytes(MAX_AHEAD_INPUT + 1), 9, ahead=True)
    for number in range(-1, MAX_AHEAD + 1):
        order = large if number < 0 else TaskOrder(first.lease, f"r{number}", "t", "k", b"1", 9, ahead=True)
        sim.world.hear(sim["beta"], sim["alpha"], Channel.MESH, pack(MessageType.TASK, order))
    refused = [result.run for result in tap.to("alpha", MessageType.TASK_RESULT, TaskResult)]
    assert refused == ["large", f"r{MAX_AHEAD}"]
    sim.world.run(SECOND)
    sim.world.hear(sim["beta"], sim["alpha"], Channel.MESH, pack(MessageType.TASK, order))
    assert sim.node("beta").services.find(Runs).unfetched() == 0


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, *in_soak(*range(1, 40))])
def test_batch_survives_crashes_and_disconnects(seed):
    rng = random.Random(seed)
    sim, agents = quick(rng.sample(range(300), 1), beta=pool(count=2), gamma=pool())
    agents.effects = ("once",) * (seed % 2)
    world = sim.world
    batch(sim, 300)
    for _ in range(4):
        world.run(rng.randrange(150 * MILLISECOND))
        name, away = rng.choice(["alpha", "beta", "gamma"]), rng.choice([MILLISECOND, SECOND, 8 * SECOND])
        match rng.randrange(3):
            case 0:
                world.crash(sim[name])
                world.run(away)
                world.start(sim[name])
            case 1:
                world.partition([sim[name]], [host for host in sim.hosts.values() if host.name != name])
                world.run(away)
                world.heal()
            case _:
                ask(sim, name, Drain())
                world.run(away)
                ask(sim, name, Drain(undo=True))
        world.run(rng.randrange(SECOND // 2))
    assert [task.value for task in finished(sim)] == [b"%d" % number for number in range(300)]
    granted = Counter(run.order.task for run in agents.runs for _, yes, _ in run.granted if yes)
    assert max(granted.values(), default=0) == seed % 2
