"""The outcome of a once-only action survives its lender's restart, if the borrower has not stored it yet."""

import pytest

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.commands.task_commands import TaskRemove, TaskStop
from lending.protocol.effects.agent_io import AnswerStep, EffectAsked, EffectDone, StepAsked, StepResult
from lending.protocol.lender.saved_outcomes import SavedOutcomes
from lending.protocol.migration.draining import GetDrain
from tests.support.lenders import ask, restart, tell
from tests.support.shared_fleet import shared_fleet
from tests.unit.lending.protocol.lender.test_slow_results import SlowResult
from tests.unit.lending.protocol.lender.test_stop_preparation import Payment
from wire.time import SECOND

pytestmark = pytest.mark.long


def saved(sim, name="beta"):
    return len(sim.node(name).services.find(SavedOutcomes).records())


def paid_while_offline(finished):
    """Return a payment that beta has completed after alpha stopped."""
    payment = Payment()
    payment.tell(EffectAsked(run=payment.run, key="pay"))
    payment.sim.world.stop(payment.sim["alpha"])
    payment.sim.world.run(SECOND)
    payment.deliver(finished(payment))
    return payment


def start_both(sim):
    for name in ("beta", "alpha"):
        sim.world.start(sim[name])
    sim.world.run(30 * SECOND)


@pytest.mark.parametrize("kind", ["step", "once"])
@pytest.mark.parametrize("end", ["stop", "crash"])
def test_outcome_reaches_a_borrower_that_was_offline_when_its_lender_ended(kind, end):
    payment = paid_while_offline(lambda payment: payment.finished(kind))
    sim = payment.sim
    if end == "crash":
        sim.world.run(3 * SECOND)
    getattr(sim.world, end)(sim["beta"])
    start_both(sim)
    assert payment.record().done
    assert kind == "once" or payment.record().step.result.value == b"7"
    restart(sim, "beta")
    assert saved(sim) == 0


@pytest.mark.parametrize("kind", ["step", "once"])
def test_drain_counts_an_outcome_until_the_borrower_has_stored_it(kind):
    sim = paid_while_offline(lambda payment: payment.finished(kind)).sim
    assert ask(sim, "beta", GetDrain())["unstored"] == 1
    sim.world.start(sim["alpha"])
    sim.world.run(30 * SECOND)
    assert ask(sim, "beta", GetDrain())["unstored"] == 0


def test_large_result_is_replayed_after_two_restarts():
    result = StepResult(b'"%s"' % (b"x" * 3_000_000), arguments="abc")
    payment = paid_while_offline(lambda one: StepAsked(run=one.run, call=1, name="pay", once=True, result=result))
    sim = payment.sim
    sim.world.run(3 * SECOND)
    restart(sim, "beta")
    sim.world.stop(sim["beta"])
    start_both(sim)
    payment.tell(StepAsked(run=payment.agents.runs[-1].order.run, call=2, name="pay", once=True))
    sim.world.run(5 * SECOND)
    assert [order.result for order in payment.orders if isinstance(order, AnswerStep)] == [result]


def test_report_that_a_failing_connection_has_lost_is_saved():
    payment = Payment()
    world = payment.sim.world
    payment.tell(EffectAsked(run=payment.run, key="pay"))
    world.tamper = lambda host, peer, sent: None
    payment.tell(EffectDone(run=payment.run, key="pay"))
    world.run(3 * SECOND)
    world.crash(payment.sim["beta"])
    assert not payment.record().done
    world.tamper = lambda host, peer, sent: sent.message
    world.start(payment.sim["beta"])
    world.run(5 * SECOND)
    assert payment.record().done


@pytest.mark.parametrize("kind", ["step", "once"])
def test_outcome_of_an_action_that_was_never_granted_is_not_saved(kind):
    payment = Payment()
    payment.sim.world.stop(payment.sim["alpha"])
    payment.tell(payment.finished(kind))
    payment.sim.world.run(5 * SECOND)
    assert saved(payment.sim) == 0


def test_result_is_stored_after_a_timeout_has_given_its_grant_to_the_next_attempt():
    task = SlowResult(timeout_ms=5000)
    task.sim.world.stop(task.sim["beta"])
    task.sim.world.run(60 * SECOND)
    task.poll()
    task.sim.world.start(task.sim["beta"])
    task.deliver()
    task.poll()
    assert task.answers == ["unknown", "done"]


def test_retry_elsewhere_waits_for_the_restarted_lenders_result():
    task = SlowResult()
    task.sim.world.stop(task.sim["beta"])
    task.sim.world.start(task.sim["beta"])
    task.sim.world.run(20 * SECOND)
    for _ in range(3):
        task.poll()
    task.deliver()
    task.poll()
    assert task.answers == ["running", "running", "running", "done"]


def test_shared_tasks_result_survives_the_restart():
    fleet = shared_fleet()
    sim, fleet.agents.takes = fleet.sim, 1000 * SECOND
    fleet.start(key="order", swarm=fleet.one)
    run = fleet.agents.runs[-1].order.run
    tell(sim, fleet.one, EffectAsked(run=run, key="pay"))
    sim.world.tamper = lambda host, peer, sent: None if b"4711" in sent.message else sent.message
    tell(sim, fleet.one, StepAsked(run=run, call=1, name="pay", once=True, result=StepResult(b"4711")))
    sim.world.stop(sim[fleet.one])
    sim.world.tamper = lambda host, peer, sent: sent.message
    sim.world.start(sim[fleet.one])
    sim.world.run(20 * SECOND)
    store = fleet.host(fleet.leader).borrower.services.find(TaskStore)
    assert store.effect("order", "pay").step.result.value == b"4711"


def test_outcomes_that_are_stored_at_once_are_not_saved():
    payment = Payment()
    for number in range(12):
        payment.tell(EffectAsked(run=payment.run, key=f"{number}"))
        payment.deliver(StepAsked(run=payment.run, call=number, name=f"{number}", once=True, result=StepResult(b"7")))
        payment.sim.world.run(SECOND // 4)
        assert saved(payment.sim) == 0


def test_removing_the_task_deletes_its_outcome():
    task = SlowResult()
    ask(task.sim, "alpha", TaskStop(task=task.task["id"], abandon=True))
    task.sim.world.run(5 * SECOND)
    assert saved(task.sim) == 1
    ask(task.sim, "alpha", TaskRemove(all=True))
    task.sim.world.run(20 * SECOND)
    task.sim.world.crash(task.sim["beta"])
    task.sim.world.start(task.sim["beta"])
    assert (saved(task.sim), ask(task.sim, "beta", GetDrain())["unstored"]) == (0, 0)


def test_outcome_is_deleted_after_30_days():
    sim = paid_while_offline(lambda payment: payment.finished("step")).sim
    sim.world.run(3 * SECOND)
    for days, count in ((29, 1), (2, 0)):
        sim["beta"].clock_skew_ms += days * 24 * 3600 * 1000
        restart(sim, "beta")
        assert saved(sim) == count
