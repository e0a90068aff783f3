"""A retry after a takeover finds the acknowledged steps and once-only actions of its key, and no others."""

import pytest

from chaos.simulator.world import World
from lending.protocol.backups.copy import Copy
from lending.protocol.commands.task_commands import TaskStop, TaskSubmit
from lending.protocol.effects.agent_io import EffectAsked
from tests.support.backed import SPARE, await_eligible, await_queen, backed, is_eligible, lose_copies, take_over
from tests.support.borrower import ask
from tests.support.lenders import tell
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker
from wire.time import SECOND

pytestmark = pytest.mark.long


def retry(worker, queen):
    before = len(worker.agents.runs)
    ask(worker.sim, queen, TaskSubmit(type="indexer", key="order"))
    worker.sim.world.run_until(lambda: len(worker.agents.runs) > before)
    worker.run = worker.agents.runs[-1]


@pytest.mark.parametrize("history", ["ended on both nodes", "was a retry"])
def test_a_retry_does_not_mix_the_steps_of_two_queens(history):
    worker = Worker(*backed())
    sim = worker.sim
    worker.put("order", b"1")
    if history == "was a retry":
        worker.cancel()
        worker.submit()
    stop = TaskStop(task=worker.task["id"])
    lose_copies(sim)
    worker.send("price", b"10")
    worker.send("tax", b"2")
    sim.world.run(SECOND // 2)
    if history == "ended on both nodes":
        World.ask(sim.world, sim["alpha"], stop)  # it gets no reply
        sim.world.run(SECOND // 4)
    for name in ("alpha", "beta"):  # the lender must not repeat the steps
        sim.world.crash(sim[name])
    sim.world.tamper, before = lambda host, peer, effect: effect.message, len(worker.agents.runs)
    sim.world.start(sim["beta"])
    await_queen(sim)
    sim.world.run_until(lambda: len(worker.agents.runs) > before)
    worker.run = worker.agents.runs[-1]
    worker.put("price", b"50")
    ask(sim, SPARE, stop)
    sim.world.run(15 * SECOND)
    sim.world.start(sim["alpha"])
    await_eligible(sim, "alpha")
    take_over(sim, SPARE, "alpha")
    retry(worker, "alpha")
    assert [worker.get(name) for name in ("order", "price", "tax")] == [b"1", b"50", None]


def test_a_backup_that_returns_just_after_a_task_has_ended_gets_its_steps_and_payments():
    sim, agents = backed()
    sim.world.crash(sim[SPARE])
    worker = Worker(sim, agents)
    tell(sim, "beta", EffectAsked(run=worker.run.order.run, key="pay"))
    worker.put("pay", b'"paid"', once=True)
    worker.put("order", b"1")
    sim.world.run(15 * SECOND)
    assert not is_eligible(sim)
    ask(sim, "alpha", TaskStop(task=worker.task["id"]))
    sim.world.start(sim[SPARE])
    await_eligible(sim)
    sim.world.run(15 * SECOND)
    take_over(sim)
    retry(worker, SPARE)
    assert (worker.get("pay", once=True), worker.get("order")) == (b'"paid"', b"1")


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_second_backup_forgets_a_step_that_the_new_queen_never_had(has_ended):
    sim, agents = backed()
    sim.name_backups("alpha", SPARE, other := sim.add_backup("alpha", rank=1))
    await_eligible(sim, other)
    await_eligible(sim)
    worker = Worker(sim, agents)
    worker.put("order", b"1")
    sim.world.partition([sim["alpha"]], [sim[SPARE]])
    worker.send("tax", b"2")
    sim.world.run(SECOND // 2)
    for name in ("alpha", "beta", other):
        sim.world.crash(sim[name])
    sim.world.start(sim["beta"])
    await_queen(sim)
    stop = TaskStop(task=worker.task["id"])
    if has_ended:
        ask(sim, SPARE, stop)
    sim.world.run(15 * SECOND)
    sim.world.start(sim[other])
    await_eligible(sim, other)
    if not has_ended:
        ask(sim, SPARE, stop)
    take_over(sim, SPARE, other)
    retry(worker, other)
    assert [worker.get(name) for name in ("order", "tax")] == [b"1", None]


def test_a_copy_that_is_interrupted_among_the_steps_of_an_ended_task_is_completed(monkeypatch):
    monkeypatch.setattr("lending.protocol.backups.stream.STEPS_PER_PARCEL", 1)
    sim, agents = backed()
    sim.world.crash(sim[SPARE])
    worker, names = Worker(sim, agents), [f"page {number}" for number in range(12)]
    for name in names:
        worker.put(name, b"1")
        sim.world.run(SECOND)
    worker.cancel()
    sim.world.run(30 * SECOND)
    sim.world.start(sim[SPARE])
    sim.world.run_until(lambda: sim.node(SPARE).services.find(Copy)._store.get(worker.task["id"]) is not None)
    lose_copies(sim)
    sim.world.run(15 * SECOND)
    assert not is_eligible(sim)
    sim.world.crash(sim["alpha"])
    sim.world.tamper = lambda host, peer, effect: effect.message
    sim.world.start(sim["alpha"])
    await_eligible(sim)
    take_over(sim)
    retry(worker, SPARE)
    assert [worker.get(name) for name in names] == [b"1"] * 12
