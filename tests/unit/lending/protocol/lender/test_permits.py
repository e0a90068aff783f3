"""A borrower's requirements are enforced across moves, and no other member can act on its behalf."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from consensus.tickets import parse_ticket
from lending.protocol.backups.copier import Copier
from lending.protocol.backups.previous_release import InheritedGaps, LagRecords
from lending.protocol.backups.receiver import Receiver
from lending.protocol.commands.task_commands import Drain, GetAgents, MoveAgent
from lending.protocol.effects.agent_io import (
    AgentReady,
    Mode,
    PoolsChanged,
)
from lending.protocol.messages.permits import signed_permit, with_permit
from lending.protocol.messages.senders import SENDERS
from lending.protocol.messages.task_messages import (
    Lease,
    LeaseRelease,
    TaskCancel,
    TaskMoved,
    TaskOrder,
)
from lending.protocol.migration.messages import MoveAnswer, MoveCopy, MoveHandoff, MoveRequest
from lending.protocol.reports.federation_status import FederationStatus
from lending.protocol.reports.reporting import Reporting
from lending.protocol.transfers.service import Transfers
from mesh.protocol.commands import GetStatus
from mesh.protocol.members.intent import JoinIntent
from mesh.protocol.trace import TraceKind
from tests.support.lenders import (
    Row,
    Tap,
    ask,
    ended,
    forge,
    lenders,
    pool,
    restart,
    start_at,
    submit,
    tell,
    traced,
)
from tests.support.outcomes import mentions
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation, Swarm
from tests.unit.protocol.members.test_departures import leave
from wire.time import SECOND
from wire.types import MessageType


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("demands", "terms", "why"),
    [
        ({"swarm": "beta"}, {}, "gamma: the borrower did not specify this swarm with --to"),
        ({"budget": 1.0}, {}, "gamma: it costs 50 an hour, and the borrower's budget is 1"),
        ({}, {"knows": "shop"}, "gamma: the agent has read a lender's project"),
        ({}, {"move_to": ("alpha",)}, "gamma: it is not listed in move_to"),
        ({}, {"blocked": ("gamma",)}, "gamma: the lender has blocked it"),
        ({}, {"mode": Mode.ONCE}, "a plain program cannot be resumed"),
    ],
)
def test_forbidden_move_reveals_nothing_and_drain_gives_the_reason(demands: Row, terms: Row, why: str) -> None:
    sim, _ = lenders(beta=pool(**terms), gamma=pool(cost_milli=50_000))
    tap, task = Tap(sim), start_at(sim, "beta", **demands)
    (stays,) = ask(sim, "beta", Drain())["staying"]
    assert stays["cause"].startswith(why)
    assert ended(sim, task)["result"] == {"by": "beta"}
    assert tap.to("gamma", MessageType.MOVE_REQUEST, MoveRequest) == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("demands", "terms"), [({"swarms": ("beta", "gamma")}, {}), ({}, {"knows": "shop", "move_to": ("gamma",)})]
)
def test_restriction_also_applies_to_a_second_move(demands: Row, terms: Row) -> None:
    sim, _ = lenders(beta=pool(**terms), gamma=pool(), delta=pool())
    task = start_at(sim, "beta", **demands)
    sim.world.run(3 * SECOND)
    assert ask(sim, "beta", Drain(wait=True))["migrations"][0]["to"] == "gamma"
    assert ask(sim, "gamma", MoveAgent(agent="indexer-1", swarm="delta", wait=True))["state"] == "ABORTED"
    assert ended(sim, task)["result"] == {"by": "gamma"}


def test_a_node_signs_the_permit_of_its_own_run_when_the_run_moves() -> None:
    sim, _ = lenders(alpha=pool(), beta=pool())
    task = start_at(sim, "alpha", swarms=("alpha", "beta"))
    sim.world.run(3 * SECOND)
    assert ask(sim, "alpha", Drain(wait=True))["migrations"][0]["to"] == "beta"
    assert ended(sim, task)["result"] == {"by": "beta"}


@pytest.mark.parametrize(("author", "borrower"), [("alpha", "beta"), ("beta", "alpha")])
def test_a_node_signs_no_permit_that_another_node_could_have_written(author: str, borrower: str) -> None:
    sim, _ = lenders(beta=pool())
    order = TaskOrder(bytes(16), "run.1", "task", "key", b"1", 60)
    order = with_permit(sim.node(author).context, order, "indexer", (), None, sim.world.now, is_local=True)
    assert signed_permit(sim.node("alpha").context, sim[borrower].peer, order) == order.permit


def running(**demands: Any) -> tuple[SimFederation, SimulatedAgents, Tap, Row, MoveRequest]:
    """Start a task at beta. The last returned value is the request that beta would send to move it."""
    sim, agents = lenders(beta=pool(), gamma=pool(cost_milli=5000, count=2), delta=pool())
    tap, task = Tap(sim), start_at(sim, "beta", **demands)
    (order,) = tap.to("beta", MessageType.TASK, TaskOrder)
    lease = Lease(order.lease, "indexer-1", 1, 1, 0, 60)
    return sim, agents, tap, task, MoveRequest(bytes(16), "indexer", "", sim["alpha"].peer, lease, order)


@pytest.mark.long
@pytest.mark.parametrize(
    ("sender", "demands", "change", "why"),
    [
        ("beta", {}, {}, ""),
        ("beta", {"swarm": "beta"}, {}, "--to"),
        ("beta", {"budget": 1.0}, {}, "budget"),
        ("beta", {}, {"permit": b"", "conversation": ""}, "no valid permit"),
        ("beta", {}, {"input": b'"other work"'}, "no valid permit"),
        ("beta", {"max_tokens": 10}, {"max_tokens": None}, "no valid permit"),
        ("beta", {"max_usd": 1}, {"max_micro_usd": None}, "no valid permit"),
        ("delta", {"swarms": ("beta", "gamma")}, {}, "no valid permit"),
    ],
)
def test_the_destination_checks_the_permit_itself(sender: str, demands: Row, change: Row, why: str) -> None:
    sim, _, tap, _, request = running(**demands)
    forge(sim, sender, "gamma", MessageType.MOVE_REQUEST, replace(request, order=replace(request.order, **change)))
    (answer,) = tap.to(sender, MessageType.MOVE_ANSWER, MoveAnswer)
    assert why in answer.reason
    assert bool(answer.agent) == (not why)


@pytest.mark.long
@pytest.mark.parametrize("permit", ["seen", "self-made", "none"])
def test_third_party_cannot_push_an_agent_onto_a_lender(permit: str) -> None:
    sim, agents, _, task, request = running()
    order = replace(request.order, token=b"")
    if permit == "self-made":
        order = with_permit(sim.node("delta").context, order, "indexer", (), None, sim.world.now)
    elif permit == "none":
        order = replace(order, permit=b"", conversation="")
    forge(sim, "delta", "gamma", MessageType.MOVE_REQUEST, replace(request, order=order))
    forge(sim, "delta", "gamma", MessageType.MOVE_COPY, MoveCopy(request.move, bytes(32), True))
    forge(sim, "delta", "gamma", MessageType.MOVE_HANDOFF, MoveHandoff(request.move, bytes(32), 2, token=order.token))
    sim.world.run(40 * SECOND)
    assert [run.host for run in agents.runs] == ["beta"]
    assert ended(sim, task)["result"] == {"by": "beta"}
    assert {row["state"] for row in ask(sim, "gamma", GetAgents())["agents"]} == {"free"}


@pytest.mark.long
def test_a_node_that_refused_a_move_cannot_claim_the_run() -> None:
    sim, _ = lenders(beta=pool(), gamma=pool(lend_to=("beta",)))
    tap, task = Tap(sim), submit(sim)
    assert "to alpha" in ask(sim, "beta", MoveAgent(agent="indexer-1", wait=True))["cause"]
    (seen,) = tap.to("gamma", MessageType.MOVE_REQUEST, MoveRequest)
    forge(sim, "gamma", "alpha", MessageType.TASK_MOVED, TaskMoved(seen.order.permit, 9, "a", seen.order.token))
    done = ended(sim, task)
    assert (done["swarm"], done["attempt"]) == ("beta", 1)


def test_third_party_cannot_affect_a_lease_or_a_run() -> None:
    sim, agents, tap, task, request = running()
    order = request.order
    forge(sim, "delta", "beta", MessageType.LEASE_RELEASE, LeaseRelease(order.lease))
    forge(sim, "delta", "beta", MessageType.TASK_CANCEL, TaskCancel(order.run))
    forge(sim, "delta", "beta", MessageType.TASK, replace(order, run="other"))
    own = with_permit(sim.node("delta").context, order, "indexer", (), None, sim.world.now)
    forge(sim, "delta", "beta", MessageType.MOVE_REQUEST, replace(request, borrower=sim["delta"].peer, order=own))
    assert "has not finished on the destination" in tap.to("delta", MessageType.MOVE_ANSWER, MoveAnswer)[0].reason
    assert (ended(sim, task)["state"], len(agents.runs)) == ("DONE", 1)


def test_every_message_about_work_has_a_rule_for_its_sender() -> None:
    sim, _ = lenders()
    work = [one for one in sim.node("alpha").services if type(one).__module__.startswith("lending.")]
    work = [one for one in work if ".shared." not in type(one).__module__]  # see test_shared_senders.py
    unguarded = Transfers | Copier | Receiver | LagRecords | InheritedGaps | Reporting | FederationStatus
    assert {kind for one in work if not isinstance(one, unguarded) for kind in one.messages()} == set(SENDERS)


@pytest.mark.long
def test_new_member_with_a_reused_name_inherits_no_access() -> None:
    sim, _ = lenders(beta=pool(lend_to=("gamma",)))
    assert ask(sim, "gamma", GetAgents())["offers"]
    sim.world.crash(sim["gamma"])
    leave(sim, "gamma")
    sim.world.run(2 * SECOND)
    newcomer = Swarm("gamma", b"other keys", intent=JoinIntent(ticket=parse_ticket(sim.ticket("alpha"))))
    sim.world.start(sim.add(newcomer, "/ip4/10.0.0.9/tcp/4150"))
    sim.world.run(15 * SECOND)
    assert ask(sim, "gamma", GetAgents())["offers"] == []
    its_id = sim.node("gamma").context.me.swarm.hex()
    assert any(its_id in line for line in ask(sim, "beta", GetStatus())["warnings"])
    tell(sim, "beta", PoolsChanged(pools=(pool(lend_to=(its_id,)),)))
    assert ended(sim, submit(sim, "gamma"), "gamma")["state"] == "DONE"


@pytest.mark.matrix
@pytest.mark.parametrize(("environment", "state"), [((), "ABORTED"), (("TOKEN",), "DONE")])
def test_a_destination_checks_dependencies_before_the_agent_stops(environment: tuple[str, ...], state: str) -> None:
    sim, agents = lenders(beta=pool(), gamma=pool(environment=environment))
    tell(sim, "beta", AgentReady(agent="indexer-1", type="indexer", dependencies=("variable:TOKEN",)))
    start_at(sim, "beta")
    sim.world.run(3 * SECOND)
    move = ask(sim, "beta", MoveAgent(agent="indexer-1", wait=True))
    assert move["state"] == state
    if state == "ABORTED":
        assert mentions(move["cause"], "gamma: ", "missing", "variable:TOKEN")
        assert agents.runs[0].life == 0
        assert ask(sim, "gamma", GetAgents())["agents"][0]["state"] == "free"


@pytest.mark.long
def test_move_succeeds_and_is_recorded_while_the_borrower_is_offline() -> None:
    sim, agents = lenders(beta=pool(), gamma=pool())
    agents.takes = 60 * SECOND
    task = start_at(sim, "beta")
    sim.world.crash(sim["alpha"])
    sim.world.run(40 * SECOND)
    assert ask(sim, "beta", Drain(wait=True))["migrations"][0]["state"] == "DONE"
    sim.world.crash(sim["beta"])
    sim.world.run(60 * SECOND)
    restart(sim, "gamma")
    sim.world.start(sim["alpha"])
    assert (ended(sim, task)["result"], len(agents.runs)) == ({"by": "gamma"}, 2)
    for name, kind, story in [
        ("beta", TraceKind.LEASE, "IDLE BUSY MOVED"),
        ("beta", TraceKind.MOVE, "REQUEST VALIDATE ACCEPT PREPARE CHECKPOINT TRANSFER CONFIRM RELEASE ACTIVE DONE"),
        ("gamma", TraceKind.MOVE, "RESERVED STAGED TAKEN OVER"),
        ("gamma", TraceKind.LEASE, "RESERVED BUSY IDLE ENDED"),
    ]:
        assert [step["state"] for step in traced(sim, name, kind)] == story.split()


@pytest.mark.long
@pytest.mark.parametrize("in_a_turn", [False, True])
@pytest.mark.parametrize("wanted", [None, "gamma"])
def test_work_moves_between_swarms_that_lend_only_to_the_borrower(wanted: str | None, in_a_turn: bool) -> None:
    sim, agents = lenders(beta=pool(lend_to=("alpha",)), delta=pool(lend_to=("gamma",)), gamma=pool(lend_to=()))
    agents.ends = lambda run: {"state": bytes(32)}
    tap, task = Tap(sim), submit(sim)
    tell(sim, "gamma", PoolsChanged(pools=(pool(lend_to=("alpha",)),)))
    if not in_a_turn:
        ended(sim, task)
        restart(sim, "beta")
    move = ask(sim, "beta", MoveAgent(agent="indexer-1", swarm=wanted, wait=True))
    assert (move["state"], move["to"]) == ("DONE", "gamma")
    assert tap.to("delta", MessageType.MOVE_REQUEST, MoveRequest) == []
