"""Hosted agents that wait for each other's slots: one queued request fails, and nothing else does."""

import json
from itertools import count

import pytest

from lending.protocol.effects.agent_io import StepAsked, SubtaskRequest
from tests.support.borrower import submit
from tests.support.hosting import World, hosted
from tests.support.lenders import tell

_CALLS = count(1 << 20)


def call(world: World, run, type_: str, swarm: str, **options: object):
    """Let a run call another swarm's agent and wait for it. Return the new run, if the call has got a slot."""
    before, name = len(world.agents.runs), f"call {next(_CALLS)}"
    world.call(run, json.dumps({"type": type_, "swarms": [swarm], **options}).encode(), name)
    wait = SubtaskRequest("wait", "", b"", b"")
    tell(world.sim, run.host, StepAsked(run=run.order.run, call=next(_CALLS), name=name, subtask=wait))
    return world.agents.runs[-1] if len(world.agents.runs) > before else None


def failures(world: World) -> list[tuple[str, str, str]]:
    rows = ((at, row) for at in ("alpha", "beta", "gamma") for row in world.tasks(at))
    return [(at, row["type"], row["error_code"]) for at, row in rows if row["state"] == "FAILED"]


def teams(**billing: object) -> World:
    return World(alpha=(hosted("orders"),), beta=(hosted("billing", **billing),), gamma=(hosted("support"),))


@pytest.mark.parametrize(("first_caller", "concurrency"), [("alpha", 1), ("beta", 1), ("gamma", 4)])
def test_a_request_that_waits_for_its_own_callers_slot_fails(first_caller, concurrency):
    world = teams(concurrency=concurrency)  # a process serves one caller at a time
    _, billing = world.start(first_caller, type="billing")
    assert call(world, call(world, billing, "orders", "alpha"), "billing", "beta") is None
    world.run(10)
    assert failures(world) == [("alpha", "billing", "deadlock"), ("beta", "billing", "deadlock")]


def test_two_separate_chains_lose_one_request():
    world = teams()
    (_, billing), (_, orders) = (world.start("gamma", type=type_) for type_ in ("billing", "orders"))
    call(world, billing, "orders", "alpha")
    call(world, orders, "billing", "beta")
    world.run(20)
    assert failures(world) in (
        [("alpha", type_, "deadlock"), ("beta", type_, "deadlock")] for type_ in ("billing", "orders")
    )


def test_a_deadlock_can_include_the_wait_for_a_session():
    world = teams()
    (_, billing), (_, orders) = world.start("beta", type="billing"), world.start(type="orders", session="u1")
    submit(world.sim, type="billing", session="u1")
    call(world, orders, "billing", "beta", session="u1")
    call(world, billing, "orders", "alpha")
    world.run(10)
    assert {code for _, _, code in failures(world)} == {"deadlock"}


def test_requests_that_only_wait_behind_a_deadlock_are_spared():
    world = teams()
    _, billing = world.start(type="billing")
    _, support = world.start(type="support")
    call(world, support, "billing", "beta")
    for type_ in ("billing", "support") * 3:
        submit(world.sim, type=type_, session=f"s{next(_CALLS)}")
    call(world, call(world, billing, "orders", "alpha"), "billing", "beta")
    world.run(20)
    assert failures(world) == [("alpha", "billing", "deadlock"), ("beta", "billing", "deadlock")]


@pytest.mark.parametrize("is_calling", [False, True])
def test_a_cycle_is_no_deadlock_while_another_slot_can_become_free(is_calling):
    world = teams(count=2)
    (_, billing), (_, other) = (world.start(type="billing") for _ in range(2))
    if is_calling:
        call(world, other, "support", "gamma")
    assert call(world, call(world, billing, "orders", "alpha"), "billing", "beta") is None
    world.run(25)
    assert failures(world) == []
