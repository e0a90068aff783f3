"""A block keeps the user's work from a swarm, whoever has chosen that swarm before."""

import pytest

from lending.protocol.commands.plan_commands import PlanStep, RunPlan, ShowPlan
from lending.protocol.commands.task_commands import RequestAgents, TaskOptions, TaskSubmit
from lending.protocol.effects.agent_io import PoolsChanged
from lending.protocol.lender.blocks import Blocked, Blocks
from mesh.protocol.commands import GetStatus
from mesh.protocol.effects import RecordKind
from mesh.protocol.node.leftovers import is_federation_file, is_federation_record
from tests.support.borrower import refused
from tests.support.lenders import ask, ended, lenders, pool, submit, tell
from wire import cbor
from wire.time import SECOND

BLOCK = PoolsChanged(pools=(), blocked=("beta",))


@pytest.mark.long
def test_lease_from_before_a_block_is_used_only_if_the_task_names_the_lender():
    sim, agents = lenders(beta=pool())
    (lease,) = ask(sim, "alpha", RequestAgents(type="indexer", swarm="beta"))["leases"]
    tell(sim, "alpha", BLOCK)
    assert "beta is blocked" in refused(sim, "alpha", TaskSubmit(type="indexer", lease=lease["lease"])).message
    assert not agents.runs
    assert ended(sim, submit(sim, lease=lease["lease"], swarm="beta"))["state"] == "DONE"


@pytest.mark.long
def test_plan_and_plan_file_cannot_bypass_a_block():
    sim, agents = lenders(beta=pool())
    agents.takes, at_beta = 2 * SECOND, TaskOptions(type="indexer", swarm="beta")
    steps = PlanStep(name="a", text="a", options=at_beta), PlanStep(name="b", text="b", needs=("a",), options=at_beta)
    ask(sim, "alpha", RunPlan(name="p", steps=steps))
    sim.world.run_until(lambda: agents.runs)
    tell(sim, "alpha", BLOCK)
    sim.world.run(4 * SECOND)
    assert "beta is blocked" in ask(sim, "alpha", ShowPlan(name="p"))["steps"][1]["reason"]
    assert "beta is blocked" in refused(sim, "alpha", RunPlan(name="other", steps=steps)).message
    assert len(agents.runs) == 1


def test_resubmitted_key_gets_no_warning_about_bypassing_a_block():
    sim, _ = lenders(beta=pool())
    submit(sim, swarm="beta")
    waiting = TaskSubmit(type="indexer", swarm="beta", key="k")
    ask(sim, "alpha", waiting)
    tell(sim, "alpha", BLOCK)
    assert not ask(sim, "alpha", waiting).get("warnings")


@pytest.mark.long
def test_an_inherited_block_starts_over_in_another_federation():
    """Alpha has invited beta, which was no member of the earlier federation."""
    sim, _ = lenders()
    gamma, inherited = sim["gamma"], Blocked("alpha", (bytes(16),), "an earlier queen", bytes(32))
    sim.world.crash(gamma)
    records = [*gamma.records, (RecordKind.BLOCKED, cbor.encode_struct(inherited))]
    gamma.records = [(kind, body) for kind, body in records if not is_federation_record(kind)]
    assert not is_federation_file(Blocks.name)
    sim.world.start(gamma)
    sim.world.run(15 * SECOND)
    assert ask(sim, "gamma", GetStatus())["blocked"] == ["alpha"]
