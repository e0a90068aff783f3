"""The caller learns what the owner charges it for, also after its request has ended."""

import pytest

from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.commands.task_commands import TaskStop
from lending.protocol.effects.agent_io import AgentReady, RunUsage, StepAsked, SubtaskRequest
from lending.protocol.hosted.late_costs import LateCosts
from lending.protocol.hosted.messages import HostedReport, HostedRequest
from mesh.protocol.core.direct import Direct
from tests.support.borrower import pool, submit, wait
from tests.support.hosting import World, hosted
from tests.support.lenders import ask, forge, tell
from tests.support.shared_fleet import shared_fleet
from wire.time import SECOND
from wire.types import MessageType


def starting(takes_s: float):
    """Return a world whose hosted agent has spent $0.01, and has started a task that outlives it."""
    world = World(beta=(hosted(model_api="openai"), pool("summary", lend_to=(), model_api="openai")))
    task, run = world.start(takes_s=takes_s)
    world.spend(run, 10)
    world.agents.takes = 60 * SECOND
    world.call(run, b'{"type":"summary","detach":true}')
    return world, task, world.agents.runs[-1]


def is_following(world: World) -> bool:
    return bool(list(world.sim.node("alpha").services.find(LateCosts).records()))


@pytest.mark.parametrize("restarted", ["", "alpha"])
def test_the_cost_includes_a_started_task_before_and_after_the_requests_end(restarted):
    world, task, started = starting(takes_s=3)
    world.spend(started, 5)
    assert wait(world.sim, task)["cost"]["usd"] == 0.015
    if restarted:
        world.sim.restart(restarted)
    world.spend(started, 25)
    world.run(90)
    assert (world.show(task)["cost"]["usd"], is_following(world)) == (0.035, False)


def test_a_cancelled_request_reports_what_it_spends_while_it_stops_and_afterwards():
    world, task, started = starting(takes_s=100)
    ask(world.sim, "alpha", TaskStop(task=task["id"]))
    world.run(5)
    world.spend(started, 5)
    world.run(5)
    assert world.show(task)["cost"]["usd"] == 0.015


def test_a_retry_that_receives_the_result_does_not_pay_again():
    world, task, started = starting(takes_s=3)
    world.cut()
    world.run(4)
    ask(world.sim, "alpha", TaskStop(task=task["id"], abandon=True))
    world.sim.world.heal()
    world.sim.world.run_until(lambda: is_following(world))
    ask(world.sim, "alpha", TaskRetry(tasks=(task["id"],)))
    world.spend(started, 5)
    world.run(90)
    assert sorted((one["state"], one["cost"] and one["cost"]["usd"]) for one in world.tasks("alpha")) == [
        ("CANCELLED", 0.015),
        ("DONE", None),
    ]


def test_only_the_caller_learns_the_cost(monkeypatch):
    world, _, _ = starting(takes_s=100)
    reports, send = [], Direct.send

    def note(direct, peer, kind, body, now, out):
        reports.extend([body.usage.total] if isinstance(body, HostedReport) and body.id == bytes(16) else [])
        return send(direct, peer, kind, body, now, out)

    monkeypatch.setattr(Direct, "send", note)
    (own,) = (one["id"] for one in world.tasks() if one["type"] == "indexer")
    for asker in ("gamma", "alpha"):
        request = HostedRequest(id=bytes(16), key="-", number=1, cost_of=own)
        forge(world.sim, asker, "beta", MessageType.HOSTED_REQUEST, request)
    assert reports == [0, 10]


def test_the_limit_of_a_request_that_is_queued_at_its_owner_causes_no_warning():
    world = World(beta=(hosted(model_api="openai"),))
    world.start()
    task = submit(world.sim, max_usd=0.05)
    world.run(1)
    assert (task["warnings"], world.show(task)["warnings"], len(world.tasks())) == ([], [], 2)


@pytest.mark.long
def test_a_new_leader_follows_the_cost_of_a_shared_task():
    fleet = shared_fleet()
    for name in fleet.sim.hosts:
        fleet.sim.pools[name] = (hosted(), pool("summary", lend_to=(), model_api="openai")) * (name == fleet.one)
        fleet.configure(name, *fleet.sim.pools[name])
    tell(fleet.sim, fleet.one, AgentReady(agent="summary-1", type="summary"))
    fleet.agents.takes = 3 * SECOND
    task, fleet.agents.takes = fleet.start(), 300 * SECOND
    start = SubtaskRequest("start", "", b'{"type":"summary","detach":true}', b"1")
    tell(fleet.sim, fleet.one, StepAsked(run=fleet.agents.runs[0].order.run, call=1, name="start", subtask=start))
    assert fleet.wait(task)["cost"] is None
    fleet.kill_leader()
    tell(fleet.sim, fleet.one, RunUsage(run=fleet.agents.runs[1].order.run, input_tokens=5, output_tokens=0))
    fleet.sim.world.run(40 * SECOND)
    assert fleet.wait(task)["usage"]["input_tokens"] == 5
