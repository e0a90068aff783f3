"""The limits that protect the owner of a hosted agent, and its callers from each other."""

import pytest

from consensus.governance.actions import Priority
from lending.protocol.costs.usage import GetUsage
from lending.protocol.effects.agent_io import PoolsChanged
from lending.protocol.hosted.messages import HostedRequest
from tests.support.borrower import batch, pool, submit, wait
from tests.support.hosting import World, hosted
from tests.support.lenders import ask, forge, tell
from wire.time import SECOND
from wire.types import MessageType

ADMISSION = "lending.protocol.hosted.admission"


def test_the_callers_quota_covers_private_subtasks_and_spares_other_callers():
    metered = {"model_api": "openai", "tokens_per_day": 100}
    world = World(beta=(hosted(**metered), pool("fraud", lend_to=(), **metered)))
    task, run = world.start(takes_s=3)
    world.call(run, b'{"type":"fraud"}')
    assert [one.order.quota.limits.tokens for one in world.agents.runs] == [100, 100]
    world.spend(run, 100)
    wait(world.sim, task)
    rows = ask(world.sim, "beta", GetUsage())["lent"]
    assert [(row["swarm"], row["input_tokens"]) for row in rows] == [("alpha", 100)]
    refused = submit(world.sim)
    world.start("gamma")
    assert "daily quota" in world.show(refused)["reason"]


def test_the_owner_enforces_the_callers_spending_limit():
    world = World(beta=(hosted(model_api="openai"),))
    task, run = world.start(takes_s=1, max_usd=0.05, max_tokens=900)
    assert (run.order.max_micro_usd, run.order.max_tokens) == (50_000, 900)
    world.spend(run, 50)
    world.agents.ends = lambda run: {"out_of_tokens": True}
    failed = wait(world.sim, task)
    assert (failed["error_code"], failed["cost"]["usd"], failed["warnings"]) == ("out_of_dollars", 0.05, [])


@pytest.mark.parametrize(
    ("limit", "is_in_fleet", "host"),
    [(b',"max_tokens":100', False, "gamma"), (b"", True, "gamma"), (b"", False, "beta")],
    ids=["the agent's limit", "its fleet's limit", "another team's limit"],
)
def test_the_owners_limit_keeps_calls_from_a_pool_without_a_gateway(limit, is_in_fleet, host):
    metered, unmetered = pool("fraud", model_api="openai"), pool("fraud", uses_model=True)
    world = World(beta=(hosted(), unmetered), gamma=(metered,))
    if is_in_fleet:
        world.sim.node("beta").context.fleet_machines.add(world.sim.node("alpha").context.me.swarm)
    _, run = world.start(max_tokens=900)
    world.call(run, b'{"type":"fraud","swarms":["beta","gamma"]%b}' % limit)
    world.run(5)
    assert [call.host for call in world.agents.runs[1:]] == [host]


def test_the_hosted_agents_limit_also_covers_the_calls_of_its_subtask():
    world = World(beta=(hosted(), pool("fraud", model_api="openai"), pool("search", uses_model=True)))
    _, run = world.start()
    world.call(run, b'{"type":"fraud","max_tokens":100}')
    world.call(world.agents.runs[1], b'{"type":"search"}')
    world.run(5)
    [search] = (task for task in world.tasks() if task["type"] == "search")
    assert "the spending limit cannot be enforced" in world.show(search, "beta")["error"]


def test_a_block_cancels_the_callers_requests():
    world = World()
    task, _ = world.start()
    tell(world.sim, "beta", PoolsChanged(pools=(hosted(),), blocked=("alpha",)))
    assert wait(world.sim, task)["state"] == "CANCELLED"


def test_callers_take_turns_and_never_share_a_process():
    world = World(beta=(hosted(concurrency=4),))
    world.agents.takes = SECOND
    ask(world.sim, "alpha", batch(100, priority=Priority.CRITICAL))
    world.run(1)
    submit(world.sim, "gamma")
    world.run(8)
    (other,) = [run for run in world.agents.runs if run.order.caller == "gamma"]
    own = [run for run in world.agents.runs if run is not other]
    assert all(run.began >= other.ended or run.ended <= other.began for run in own if run.ended)
    assert own[3].began < own[0].ended
    assert other.order.tenant != own[0].order.tenant


def test_a_caller_with_too_many_requests_waits_while_others_are_served(monkeypatch):
    monkeypatch.setattr(f"{ADMISSION}.MAX_ACTIVE", 3)
    world = World()
    world.agents.takes = SECOND
    tasks = ask(world.sim, "alpha", batch(8))["tasks"]
    other = submit(world.sim, "gamma")
    world.run(0.8)
    assert sorted(one["caller"] for one in world.tasks()) == ["alpha"] * 3 + ["gamma"]
    world.run(2)
    assert world.show(other, "gamma")["state"] == "DONE"
    assert [wait(world.sim, task)["state"] for task in tasks] == ["DONE"] * 8
    assert len(world.agents.runs) == 9


def test_outcomes_that_a_caller_never_acknowledges_count_against_it(monkeypatch):
    monkeypatch.setattr(f"{ADMISSION}.MAX_UNSETTLED", 2)
    world = World()
    world.sim.world.tamper = lambda host, peer, sent: None if b"a-\x00" in sent.message else sent.message
    tasks = [wait(world.sim, submit(world.sim)) for _ in range(2)]
    world.sim.restart("beta")
    world.run(5)
    third = submit(world.sim)
    world.run(5)
    assert ([task["state"] for task in tasks], len(world.tasks())) == (["DONE"] * 2, 2)
    world.sim.world.tamper = lambda host, peer, sent: sent.message
    assert wait(world.sim, third)["state"] == "DONE"


def test_a_caller_cannot_reach_another_callers_request():
    world = World(beta=(hosted(count=2),))
    world.start(key="k")
    for key in ("k", world.tasks()[0]["key"]):
        forge(
            world.sim,
            "gamma",
            "beta",
            MessageType.HOSTED_REQUEST,
            HostedRequest(id=bytes(16), key=key, number=1, cancel=True),
        )
    world.start("gamma", key="k")
    assert [(one["caller"], one["state"]) for one in world.tasks()] == [("alpha", "RUNNING"), ("gamma", "RUNNING")]


def test_a_cycle_of_hosted_agents_ends():
    world = World(beta=(hosted(count=9),), gamma=(hosted(count=9),))
    world.start(swarms=("beta",))
    for _ in range(9):
        other = b"gamma" if world.agents.runs[-1].host == "beta" else b"beta"
        world.call(world.agents.runs[-1], b'{"type":"indexer","swarms":["%s"]}' % other)
    assert len(world.agents.runs) == 8


def test_a_backlog_does_not_flood_an_owner_that_is_full(monkeypatch):
    monkeypatch.setattr(f"{ADMISSION}.MAX_ACTIVE", 1)
    world = World()
    world.start(takes_s=10)
    backlog = [submit(world.sim) for _ in range(20)]
    world.run(2)
    senders = []

    def count(host, peer, effect):
        senders.append(host.name)
        return effect.message

    world.sim.world.tamper = count
    world.run(5)
    assert senders.count("alpha") < 40  # resending the backlog twice a second would take 200 messages
    world.agents.takes = 1
    assert [wait(world.sim, task)["state"] for task in backlog] == ["DONE"] * 20
