"""A node that is stopping waits until its once-only actions have finished and their borrowers have recorded them."""

from __future__ import annotations

from pathlib import Path

import pytest

from bootstrap.system import background, service
from bootstrap.system.systemd_service import SystemdService
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.effects.agent_io import (
    FINISH_ACTIONS_S,
    AnswerEffect,
    EffectAsked,
    EffectDone,
    EffectReleased,
    Mode,
    PrepareStop,
    ReadyToStop,
    RunEnded,
    StepAsked,
    StepResult,
    StopRun,
)
from mesh.protocol.events import Notice
from tests.support.borrower import pool, running, show, sim_of, submit
from tests.support.lenders import tell
from tests.support.shared_fleet import shared_fleet
from wire.frame import code_of
from wire.time import SECOND
from wire.types import MessageType
from zenmesh.agent_contract import page_name


class Payment:
    """A task of alpha that runs at `lender`."""

    def __init__(self, lender: str = "beta") -> None:
        self.sim, self.agents = sim_of({lender: (pool(mode=Mode.LINES, count=2),)})
        running(self.sim, self.agents, 1000, key="order")
        self.lender, self.run, self.orders = lender, self.agents.runs[-1].order.run, []
        take = self.sim.world.instruct

        def instruct(host, order) -> None:
            self.orders.append(order)
            if not isinstance(order, ReadyToStop):
                take(host, order)

        self.sim.world.instruct = instruct

    @property
    def is_ready(self) -> bool:
        return ReadyToStop() in self.orders

    @property
    def granted(self) -> list[str]:
        return [order.key for order in self.orders if isinstance(order, AnswerEffect) and order.granted]

    def tell(self, notice) -> None:
        tell(self.sim, self.lender, notice)

    def deliver(self, notice) -> None:
        """Like `tell`, but without letting any time pass."""
        self.sim.world.deliver(self.sim[self.lender], Notice(body=notice))

    def finished(self, kind: str):
        step = StepAsked(run=self.run, call=1, name="pay", once=True, result=StepResult(b"7"))
        return step if kind == "step" else EffectDone(run=self.run, key="pay")

    def record(self, key: str = "pay"):
        return self.sim.node("alpha").services.find(TaskStore).effect("order", key)


def test_a_node_without_actions_is_ready_immediately() -> None:
    payment = Payment()
    payment.deliver(PrepareStop())
    assert payment.is_ready


@pytest.mark.parametrize("lender", ["alpha", "beta"])
@pytest.mark.parametrize("kind", ["step", "once"])
@pytest.mark.parametrize("finishes", ["before", "after"])
def test_an_action_is_on_the_borrowers_disk_before_the_node_stops(lender: str, kind: str, finishes: str) -> None:
    payment = Payment(lender)
    payment.tell(EffectAsked(run=payment.run, key="pay"))
    if finishes == "before":
        payment.deliver(payment.finished(kind))
    payment.deliver(PrepareStop())
    if finishes == "after":
        payment.sim.world.run(SECOND)
        payment.deliver(payment.finished(kind))
    assert not payment.is_ready
    payment.sim.world.run_until(lambda: payment.is_ready)
    payment.sim.world.crash(payment.sim["alpha"])
    payment.sim.world.start(payment.sim["alpha"])
    assert payment.record().done
    assert kind == "once" or payment.record().step.result.value == b"7"


@pytest.mark.parametrize("kind", ["step", "once"])
def test_the_node_waits_for_the_borrowers_confirmation_even_after_the_run_has_ended(kind: str) -> None:
    payment = Payment()
    world = payment.sim.world
    payment.tell(EffectAsked(run=payment.run, key="pay"))
    payment.tell(PrepareStop())
    world.tamper = lambda host, peer, send: None if code_of(send.message) == MessageType.STEP_ANSWER else send.message
    payment.tell(payment.finished(kind))
    payment.tell(RunEnded(run=payment.run, error="a later step failed"))
    assert not payment.is_ready
    world.tamper = lambda host, peer, send: send.message
    world.run(3 * SECOND)
    assert payment.is_ready


def test_only_actions_that_were_requested_before_the_stop_are_granted() -> None:
    payment = Payment()
    payment.deliver(EffectAsked(run=payment.run, key="pay"))
    payment.deliver(PrepareStop())
    payment.tell(EffectAsked(run=payment.run, key="mail"))
    assert (payment.granted, payment.record("mail"), payment.is_ready) == (["pay"], None, False)
    payment.tell(EffectReleased(run=payment.run, key="pay"))
    assert payment.is_ready


def test_a_worker_has_time_to_store_the_exception_of_an_action() -> None:
    payment = Payment()
    payment.tell(StepAsked(run=payment.run, call=1, name=page_name(0), result=StepResult(b"{}")))
    payment.tell(EffectAsked(run=payment.run, key="pay"))
    payment.tell(PrepareStop())
    payment.deliver(EffectReleased(run=payment.run, key="pay"))
    payment.sim.world.run(SECOND // 2)
    assert not payment.is_ready
    payment.sim.world.run(SECOND)
    assert payment.is_ready


def test_a_new_task_waits_while_the_node_is_stopping() -> None:
    payment = Payment()
    payment.tell(EffectAsked(run=payment.run, key="pay"))
    payment.tell(PrepareStop())
    task = submit(payment.sim)
    payment.sim.world.run(SECOND)
    assert (show(payment.sim, task)["state"], len(payment.agents.runs)) == ("QUEUED", 1)


def test_an_actions_timeout_is_still_enforced() -> None:
    payment = Payment()
    payment.tell(EffectAsked(run=payment.run, key="pay", timeout_ms=1000))
    payment.tell(PrepareStop())
    payment.sim.world.run(SECOND)
    assert any(isinstance(order, StopRun) and "timeout of 1 s" in order.kill_reason for order in payment.orders)


def test_the_node_waits_for_an_action_but_not_for_an_offline_borrower() -> None:
    payment = Payment()
    payment.tell(EffectAsked(run=payment.run, key="pay"))
    payment.sim.world.stop(payment.sim["alpha"])
    payment.tell(EffectAsked(run=payment.run, key="mail"))
    payment.tell(PrepareStop())
    assert not payment.is_ready
    payment.tell(payment.finished("step"))
    assert payment.is_ready


def test_service_managers_and_down_allow_for_the_wait() -> None:
    example = Path(__file__).parents[5] / "examples/zenmesh.service"
    assert f"TimeoutStopSec={service.STOP_S}\n" in example.read_text()
    assert FINISH_ACTIONS_S + 20 <= service.STOP_S <= background.STOP_S


@pytest.mark.matrix
@pytest.mark.parametrize("stopping", ["leader", "one"])
def test_a_shared_tasks_action_is_replicated_before_its_lender_stops(stopping: str) -> None:
    fleet, orders = shared_fleet(), []
    world, lender, take = fleet.sim.world, getattr(fleet, stopping), fleet.sim.world.instruct
    world.instruct = lambda host, order: orders.append(order) or isinstance(order, ReadyToStop) or take(host, order)
    fleet.agents.takes = 1000 * SECOND
    fleet.start(key="order", swarm=lender)
    run = fleet.agents.runs[-1].order.run
    for notice in (EffectAsked(run=run, key="pay"), PrepareStop()):
        tell(fleet.sim, lender, notice)
    world.tamper = lambda host, peer, send: None if code_of(send.message) == MessageType.LOG_ACK else send.message
    tell(fleet.sim, lender, EffectDone(run=run, key="pay"))
    assert ReadyToStop() not in orders
    world.tamper = lambda host, peer, send: send.message
    world.run(3 * SECOND)
    assert ReadyToStop() in orders


def test_a_service_allows_for_the_configured_wait(tmp_path: Path) -> None:
    (tmp_path / "config.toml").write_text('swarm = "shop"\nproject = "shop"\nstop_timeout_s = 300\n')
    assert b"TimeoutStopSec=320\n" in SystemdService(tmp_path).content()
