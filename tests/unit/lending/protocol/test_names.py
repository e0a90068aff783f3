"""A name means one swarm, also after that swarm has left and a newcomer has taken the name."""

import pytest

from consensus.tickets import parse_ticket
from lending.protocol.commands.plan_commands import PlanStep, RunPlan
from lending.protocol.commands.task_commands import GetAgents, RequestAgents, TaskList, TaskOptions, TaskSubmit
from lending.protocol.costs.spending import Usage
from lending.protocol.costs.usage import GetUsage, Ledger
from lending.protocol.lender.audit.history import LentList, LentStop
from mesh.protocol.commands import Leave
from mesh.protocol.members.intent import JoinIntent
from mesh.protocol.outbox import Outbox
from tests.support.borrower import ask, pool, refused, sim_of, submit, wait
from tests.support.governed import swarm_hex
from tests.support.small_swarms import Swarm
from wire.time import SECOND


@pytest.fixture
def sim():
    return sim_of({"beta": (pool(),), "gamma": (pool(),)})[0]


def join(sim, name):
    newcomer = Swarm(name, b"other keys", intent=JoinIntent(ticket=parse_ticket(sim.ticket("alpha"))))
    sim.world.start(sim.add(newcomer, "/ip4/10.0.0.9/tcp/4150"))
    sim.world.run(15 * SECOND)


def replace_gamma(sim):
    """Let gamma leave, and another swarm take its name. Return the ids of both."""
    old = swarm_hex(sim, "gamma")
    ask(sim, "gamma", Leave())
    sim.world.run(2 * SECOND)
    sim.world.crash(sim["gamma"])
    join(sim, "gamma")
    return old, swarm_hex(sim, "gamma")


def plan(swarm):
    return RunPlan(name="p", steps=(PlanStep(name="a", text="a", options=TaskOptions(type="indexer", swarm=swarm)),))


def test_a_name_that_two_swarms_had_is_refused_with_both_ids(sim):
    old, new = replace_gamma(sim)
    for operation in (
        TaskSubmit(type="indexer", swarm="gamma"),
        TaskSubmit(type="indexer", swarms=("beta", "gamma")),
        RequestAgents(type="indexer", swarm="gamma"),
        plan("gamma"),
        TaskList(swarm="gamma"),
        LentList(swarm="gamma"),
        LentStop(task="a", swarm="gamma"),
    ):
        message = refused(sim, "alpha", operation).message
        assert f"{old} (has left)" in message
        assert f"{new} (is a member)" in message
    assert "that swarm has left" in refused(sim, "alpha", TaskSubmit(type="indexer", swarm=old)).message
    (lease,) = ask(sim, "alpha", RequestAgents(type="indexer", swarm=new))["leases"]
    assert lease["swarm"] == "gamma"


@pytest.mark.long
def test_next_turn_is_not_rerouted_to_a_swarm_with_the_same_name_or_any_other(sim):
    first = wait(sim, submit(sim, swarm="gamma"))
    replace_gamma(sim)
    assert "have left" in refused(sim, "alpha", TaskSubmit(continues=first["id"])).message


@pytest.mark.long
def test_tasks_of_swarms_with_the_same_name_are_listed_by_id(sim):
    def listed(swarm):
        return [task["id"] for task in ask(sim, "alpha", TaskList(swarm=swarm, limit=1))["tasks"]]

    first = wait(sim, submit(sim, swarm="gamma"))
    assert listed(swarm_hex(sim, "gamma")) == listed("gamma") == [first["id"]]
    old, new = replace_gamma(sim)
    later = [wait(sim, submit(sim, swarm=new)) for _ in range(3)]
    assert (listed(old), listed(new)) == ([first["id"]], [later[-1]["id"]])


def test_step_for_an_unknown_swarm_does_not_reuse_an_unrestricted_step(sim):
    ask(sim, "alpha", plan(None))
    sim.world.run(10 * SECOND)
    assert "is named 'gama'" in refused(sim, "alpha", plan("gama")).message


@pytest.mark.long
def test_swarm_named_after_another_swarms_id_cannot_impersonate_it():
    its_id = swarm_hex(sim_of({})[0], "alpha")
    sim, _ = sim_of({"beta": (pool(lend_to=(its_id,)),)})
    join(sim, its_id)
    assert ask(sim, "alpha", GetAgents())["offers"]
    assert not ask(sim, its_id, GetAgents())["offers"]


@pytest.mark.long
def test_usage_of_swarms_with_the_same_name_shows_name_and_ids(sim):
    def spend():
        ledger = sim.node("alpha").services.find(Ledger)
        ledger.borrowed(sim["gamma"].peer, "indexer", Usage(5, 0), sim.world.now, Outbox())

    spend()
    ids = replace_gamma(sim)
    spend()
    assert [row["swarm"] for row in ask(sim, "alpha", GetUsage())["borrowed"]] == [
        f"gamma ({one})" for one in sorted(ids)
    ]
