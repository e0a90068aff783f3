"""The priority of a request for agents decides who gets the next free agent."""

from __future__ import annotations

import pytest

from chaos.simulator.world import World
from consensus.governance.actions import Priority
from consensus.governance.proposals import Choice
from lending.protocol.commands.task_commands import GetLeases, ReleaseAgent, RequestAgents
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import Propose
from mesh.protocol.config import VotingPolicy
from tests.support.borrower import ask, pool, refused, sim_of, submit
from tests.support.governed import voting
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire.time import SECOND


@pytest.mark.matrix
@pytest.mark.parametrize("first", ["alpha", "gamma"])
@pytest.mark.parametrize("urgent", ["gamma", "alpha"])
@pytest.mark.parametrize("allocated", [False, True], ids=["request", "allocation"])
def test_the_higher_priority_is_served_first(allocated: bool, urgent: str, first: str) -> None:
    sim = SimFederation("alpha", "beta", "gamma", config=NodeConfig(voting=VotingPolicy(default=Choice.APPROVE)))
    SimulatedAgents(sim, {"beta": (pool(),)})
    sim.form()
    sim.world.run_until(lambda: all(voting(node) for node in sim.nodes()))
    (held,) = ask(sim, "beta", RequestAgents(type="indexer"))["leases"]
    for name in sorted(("alpha", "gamma"), key=lambda name: name != first):
        priority = Priority.HIGH if name == urgent else Priority.NORMAL
        if allocated:
            details = {"lender": "beta", "borrower": name, "agent_type": "indexer", "count": 1}
            details |= {"duration_ms": 600_000, "priority": priority.value}
            ask(sim, name, Propose(subject="RESOURCE_ALLOCATION", action="allocate_agents", details=details))
        else:
            World.ask(sim.world, sim[name], RequestAgents(type="indexer", priority=priority, wait_s=30))
        sim.world.run(3 * SECOND)
    ask(sim, "beta", ReleaseAgent(lease=held["lease"]))
    sim.world.run(SECOND)
    assert [(row["swarm"], row["priority"]) for row in ask(sim, "beta", GetLeases())["lent"]] == [(urgent, "high")]


def test_tasks_inherit_the_priority_of_their_lease_after_a_restart() -> None:
    sim, _ = sim_of({"beta": (pool(),)}, "alpha", "beta")
    (held,) = ask(sim, "alpha", RequestAgents(type="indexer", priority=Priority.HIGH))["leases"]
    sim.restart("alpha")
    sim.world.run(SECOND)
    assert ask(sim, "alpha", GetLeases())["leases"][0]["priority"] == "high"
    assert submit(sim, lease=held["lease"])["priority"] == "high"
    assert submit(sim, lease=held["lease"], priority=Priority.LOW)["priority"] == "low"


def test_a_waiting_request_times_out() -> None:
    sim, _ = sim_of({"beta": (pool(),)}, "alpha", "beta")
    ask(sim, "beta", RequestAgents(type="indexer"))
    started = sim.world.now
    assert "busy" in refused(sim, "alpha", RequestAgents(type="indexer", wait_s=3)).message
    assert round((sim.world.now - started) / SECOND) == 3
