"""A pool serves only its swarm, its fleet and named borrowers, and outsiders only after a choice of hosting."""

from dataclasses import replace

import pytest

from bootstrap.home.config import check_field
from consensus.secret import Secret
from lending.protocol.commands.task_commands import GetAgents, MoveAgent, TaskSubmit
from lending.protocol.effects.agent_io import AgentReady, PoolsChanged
from lending.protocol.messages.task_messages import LeaseGrant, LeaseRefusal, LeaseRequest
from mesh.protocol.commands import GetStatus
from mesh.protocol.members.fleet.notices import SecretChanged
from mesh.protocol.parsing import Shared
from tests.support.lenders import Tap, ask, ended, forge, lenders, pool, start_at, submit, tell
from tests.support.outcomes import warns
from tests.support.shared_fleet import NAMES, shared_fleet
from wire.time import SECOND
from wire.types import MessageType


def configured(**fields):
    """Return the pool that a table of config.toml with these fields describes."""
    return check_field("agents", [{"type": "indexer", "command": ["work"], "mode": "lines", **fields}])[0]


def borrowers(sim, lender):
    sim.world.run(2 * SECOND)
    offered = {name: ask(sim, name, GetAgents())["offers"] for name in sim.hosts}
    return [name for name, offers in offered.items() if any(offer["swarm"] == lender for offer in offers)]


def test_a_member_that_was_not_named_gets_no_offer_and_no_lease():
    sim, _ = lenders(beta=pool())
    tell(sim, "beta", PoolsChanged(pools=(configured(hosted=False),)))
    assert borrowers(sim, "beta") == []
    tap = Tap(sim)
    forge(sim, "gamma", "beta", MessageType.LEASE_REQUEST, LeaseRequest(bytes(16), "indexer", 1, 60))
    assert tap.to("gamma", MessageType.LEASE_REFUSAL, LeaseRefusal)
    assert not tap.to("gamma", MessageType.LEASE_GRANT, LeaseGrant)
    assert ended(sim, submit(sim, "beta"), "beta")["state"] == "DONE"


@pytest.mark.long
def test_a_task_does_not_move_to_a_pool_that_has_not_named_its_borrower():
    sim, _ = lenders(beta=pool(), gamma=pool())
    task = start_at(sim, "beta")
    tell(sim, "gamma", PoolsChanged(pools=(configured(hosted=False, lend_to=["beta"]),)))
    sim.world.ask(sim["beta"], MoveAgent(agent="indexer-1", swarm="gamma", wait=True), 60 * SECOND)
    assert ended(sim, task)["result"] == {"by": "beta"}


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("fields", "exempt", "served"),
    [
        ({"lend_to": ["*"]}, (), []),
        ({"lend_to": ["alpha"]}, (), []),
        ({"lend_to": ["*"]}, ("alpha",), ["alpha"]),
        ({"lend_to": ["*"]}, ("*",), ["alpha", "gamma"]),
        ({"lend_to": ["alpha"], "hosted": False}, (), ["alpha"]),
        ({"lend_to": ["alpha"], "hosted": True}, (), ["alpha"]),
        ({"lend_to": ["alpha"], "runs_code": True}, (), ["alpha"]),
        ({"lend_to": ["*"], "mode": "once"}, (), ["alpha", "gamma"]),
    ],
)
def test_outsiders_are_served_only_if_hosting_is_declared_or_impossible(fields, exempt, served):
    sim, _ = lenders(beta=pool())
    tell(sim, "beta", PoolsChanged(pools=(replace(configured(**fields), exempt=exempt),)))
    assert borrowers(sim, "beta") == served


@pytest.mark.long
@pytest.mark.parametrize("hosted", [False, True])
def test_status_warns_until_the_agent_declares_its_hosting(hosted):
    sim, _ = lenders(beta=pool())
    tell(sim, "beta", PoolsChanged(pools=(configured(lend_to=["alpha"]),)))
    assert warns(ask(sim, "beta", GetStatus()), "hosting_undeclared", "alpha", "--no-hosted")
    tell(sim, "beta", AgentReady(agent="indexer-1", type="indexer", hosted=hosted))
    assert borrowers(sim, "beta") == ["alpha"]
    assert "hosting_undeclared" not in ask(sim, "beta", GetStatus())["warning_codes"]


@pytest.mark.long
@pytest.mark.parametrize("fields", [{}, {"lend_to": ["@fleet"]}, {"lend_to": ["*"]}], ids=str)
def test_the_fleet_needs_no_declaration_while_it_shares_the_lenders_secret(fields):
    fleet = shared_fleet()
    for name in NAMES:
        fleet.configure(name, *([configured(**fields)] if name == fleet.one else []))
    assert borrowers(fleet.sim, fleet.one) == sorted([fleet.leader, fleet.other])
    assert fleet.wait(fleet.submit())["result"] == {"by": fleet.one}

    tell(fleet.sim, fleet.one, SecretChanged(Secret(bytes(32))))
    assert borrowers(fleet.sim, fleet.one) == []
    runs = len(fleet.agents.runs)
    fleet.sim.world.ask(fleet.sim[fleet.other], Shared(TaskSubmit(type="indexer")))
    fleet.sim.world.run(10 * SECOND)
    assert len(fleet.agents.runs) == runs
