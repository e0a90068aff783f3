"""The fleet is a borrower like any other: it has none of its leader's rights."""

from __future__ import annotations

import hashlib

import pytest

from frontends.text.offers import free_text
from lending.protocol.commands.task_commands import TaskSubmit
from lending.protocol.config import NodeConfig
from lending.protocol.costs.usage import GetUsage
from lending.protocol.effects.agent_io import Mode, RunUsage
from lending.protocol.shared.lenders import FleetLending
from lending.protocol.status import GetAgents
from mesh.protocol.commands import GetStatus
from mesh.protocol.effects import RecordKind
from mesh.protocol.node.leftovers import is_federation_file, is_federation_record
from mesh.protocol.parsing import Shared
from tests.support.lenders import ask, pool, tell
from tests.support.shared_fleet import SECRET, SharedFleet, shared_fleet
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire import cbor
from wire.time import SECOND


@pytest.fixture
def fleet() -> SharedFleet:
    return shared_fleet()


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("lend_to", "blocked", "is_lent"),
    [
        ((), "", False),
        (("*",), "", True),
        (("alpha", "beta", "gamma"), "", False),
        (("@fleet",), "", True),
        (("*",), "@fleet", False),
        (("@fleet",), "@fleet", False),
        (("*",), "a member", False),
        (("@fleet",), "a member", True),
    ],
)
def test_the_pools_that_the_leader_lends_to_the_fleet(
    fleet: SharedFleet, lend_to: tuple[str, ...], blocked: str, is_lent: bool
) -> None:
    names = tuple(filter(None, [fleet.one if blocked == "a member" else blocked]))
    fleet.configure(fleet.leader, pool(lend_to=lend_to), blocked=names)
    if is_lent:
        assert fleet.wait(fleet.submit(swarm=fleet.leader))["state"] == "DONE"
    else:
        fleet.sim.world.run(3 * SECOND)
        message = fleet.refused(TaskSubmit(type="indexer", swarm=fleet.leader)).message
        assert ("lent to every member or to @fleet" in message, "offline" in message) == (True, False)


def test_a_lender_that_blocks_a_member_is_told_how_to_serve_the_fleet(fleet: SharedFleet) -> None:
    fleet.configure(fleet.one, pool(), blocked=(fleet.other,))
    assert any("lend indexer --add @fleet" in one for one in ask(fleet.sim, fleet.one, GetStatus())["warnings"])


def test_usage_is_charged_to_the_fleet_also_at_its_leader(fleet: SharedFleet) -> None:
    fleet.agents.takes = 10 * SECOND
    fleet.start(swarm=fleet.leader)
    tell(fleet.sim, fleet.leader, RunUsage(run=fleet.agents.runs[0].order.run, input_tokens=70, output_tokens=0))
    usage = ask(fleet.sim, fleet.leader, GetUsage())
    assert ([(row["swarm"], row["input_tokens"]) for row in usage["lent"]], usage["borrowed"]) == (
        [("@fleet", 70)],
        [],
    )


@pytest.mark.long
def test_idempotency_keys_keep_the_namespace_of_an_earlier_federation() -> None:
    sim = SimFederation("alpha", config=NodeConfig(secret=SECRET))
    agents = SimulatedAgents(sim, {"alpha": (pool(),)})
    assert not is_federation_record(RecordKind.FLEET_NAMESPACE)
    assert not is_federation_file(FleetLending.name)
    sim["alpha"].records = [(RecordKind.FLEET_NAMESPACE, cbor.encode([b"n" * 16, b"the earlier federation"]))]
    sim.form()
    assert ask(sim, "alpha", Shared(TaskSubmit(type="indexer", key="ticket-1", wait_s=30)))["state"] == "DONE"
    assert agents.runs[0].order.idempotency_key == hashlib.sha256(b"n" * 16 + b"ticket-1").hexdigest()[:32]


def test_a_member_sees_that_a_process_is_serving_the_fleet() -> None:
    sim = SimFederation("alpha", "beta", config=NodeConfig(secret=SECRET))
    agents = SimulatedAgents(sim, {"beta": (pool(count=1, concurrency=20, mode=Mode.LINES),)})
    sim.form()
    agents.takes = 10 * SECOND
    ask(sim, "alpha", Shared(TaskSubmit(type="indexer")))
    sim.world.run_until(lambda: agents.runs)
    for expected in "0 of 20 free, 20 assigned to shared tasks or another borrower", "20 of 20 free":
        sim.world.run(7 * SECOND)
        assert free_text(ask(sim, "alpha", GetAgents())["offers"][0], " free") == expected
