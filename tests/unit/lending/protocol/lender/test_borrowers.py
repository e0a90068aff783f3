"""A lender can block a swarm without a vote, and is warned about names in its pools that admit nobody."""

import pytest

from lending.protocol.commands.task_commands import GetAgents, MoveAgent, TaskSay, TaskSubmit
from lending.protocol.config import NodeConfig
from lending.protocol.effects.agent_io import PoolsChanged
from mesh.protocol.commands import GetStatus, Leave
from tests.support.borrower import refused
from tests.support.governed import swarm_hex
from tests.support.lenders import ask, ended, lenders, pool, restart, shown, start_at, submit, tell
from tests.support.outcomes import mentions, warns
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire.time import SECOND


@pytest.mark.matrix
@pytest.mark.parametrize("by_id", [False, True])
def test_a_block_stops_only_that_swarm_until_it_is_lifted(by_id):
    sim, _ = lenders(beta=pool(count=2))
    task, other = submit(sim, "gamma"), submit(sim)
    tell(sim, "beta", PoolsChanged(pools=(pool(count=2, blocked=(swarm_hex(sim, "gamma") if by_id else "gamma",)),)))
    assert ended(sim, other)["attempt"] == 1
    assert (shown(sim, task, "gamma")["state"], ask(sim, "gamma", GetAgents())["offers"]) == ("QUEUED", [])
    tell(sim, "beta", PoolsChanged(pools=(pool(count=2),)))
    assert ended(sim, task, "gamma")["state"] == "DONE"


@pytest.mark.long
def test_status_warns_about_misspelled_and_former_borrowers():
    sim, _ = lenders(beta=pool(lend_to=("al", "aplha", "gamma", "beta")))
    ask(sim, "gamma", Leave())
    sim.world.run(2 * SECOND)
    short, typo, former = (line for line in ask(sim, "beta", GetStatus())["warnings"] if line.startswith("the pool"))
    assert mentions(short, "has joined", "alpha?")
    assert typo.endswith("did you mean alpha?")
    assert mentions(former, "no longer a member", "`zenmesh lend indexer --remove gamma`")


def test_a_block_stops_the_task_of_a_pool_that_is_gone():
    sim, _ = lenders(beta=pool())
    task = submit(sim)
    for blocked, state in {(): "RUNNING", ("alpha",): "QUEUED"}.items():
        tell(sim, "beta", PoolsChanged(pools=(), blocked=blocked))
        sim.world.run(SECOND)
        assert shown(sim, task)["state"] == state


@pytest.mark.long
def test_blocked_swarm_cannot_move_in_other_borrowers_tasks():
    sim, _ = lenders(beta=pool(), gamma=pool(lend_to=("alpha",), blocked=("beta",)))
    task = start_at(sim, "beta")
    assert (
        "the destination has blocked"
        in ask(sim, "beta", MoveAgent(agent="indexer-1", swarm="gamma", wait=True))["cause"]
    )
    assert ended(sim, task)["result"] == {"by": "beta"}


@pytest.mark.long
def test_a_blocked_swarm_gains_nothing_by_inviting_others_and_leaving():
    sim = SimFederation("alpha", "beta", "gamma", "delta", "epsilon")
    SimulatedAgents(sim, {"beta": (pool(blocked=("gamma",)),)})
    sim.form(("alpha", "beta", "gamma"))
    for guest, inviter in {"delta": "gamma", "epsilon": "delta"}.items():
        sim.join(guest, sim.ticket(inviter))
        sim.world.run(10 * SECOND)
    ask(sim, "gamma", Leave())
    sim.world.run(5 * SECOND)

    def borrowers():
        return [name for name in ("alpha", "delta", "epsilon") if ask(sim, name, GetAgents())["offers"]]

    assert borrowers() == ["alpha"]
    assert warns(ask(sim, "beta", GetStatus()), "guest_distrusted", "`zenmesh lend indexer --add epsilon`")
    tell(sim, "beta", PoolsChanged(pools=(pool(lend_to=("*", "epsilon"), blocked=("gamma",)),)))
    assert borrowers() == ["alpha", "epsilon"]


@pytest.mark.long
def test_blocking_the_founder_covers_only_its_later_guests():
    sim = SimFederation("alpha", "beta", "gamma", "delta", "epsilon")
    SimulatedAgents(sim, {"beta": (pool(),)})
    sim.form(("alpha", "beta", "gamma"))

    def block(*names):
        sim.pools["beta"] = (pool(blocked=names),)
        tell(sim, "beta", PoolsChanged(pools=sim.pools["beta"]))

    def borrowers():
        restart(sim, "beta")
        return [name for name in ("alpha", "gamma", "delta", "epsilon") if ask(sim, name, GetAgents())["offers"]]

    block("alpha")
    for guest, inviter in {"delta": "alpha", "epsilon": "gamma"}.items():
        sim.join(guest, sim.ticket(inviter))
        sim.world.run(10 * SECOND)
    assert borrowers() == ["gamma", "epsilon"]
    block()
    block("alpha")
    assert borrowers() == ["gamma", "delta", "epsilon"]


@pytest.mark.long
def test_a_block_lets_the_task_of_an_earlier_guest_finish():
    sim, _ = lenders(beta=pool())
    task = submit(sim, "gamma")
    tell(sim, "beta", PoolsChanged(pools=(pool(blocked=("alpha",)),)))
    assert ended(sim, task, "gamma")["state"] == "DONE"


@pytest.mark.long
def test_a_blocked_swarm_gets_a_task_only_by_name():
    sim = SimFederation("alpha", "beta", config=NodeConfig(blocked=("beta",)))
    SimulatedAgents(sim, {"beta": (pool(),)})
    sim.form()
    sim.world.run(3 * SECOND)
    assert "specify --to beta" in refused(sim, "alpha", TaskSubmit(type="indexer")).message
    earlier_choice = TaskSubmit(type="indexer", swarms=("beta",), despite_block=())
    assert "specify --to beta" in refused(sim, "alpha", earlier_choice).message
    task = ask(sim, "alpha", TaskSubmit(type="indexer", swarms=("beta",)))
    assert task["warning_codes"] == ["blocked_lender"]
    assert warns(task, "blocked_lender", "beta", "--to")
    assert task["warning_codes"] == ["blocked_lender"]
    assert ended(sim, task)["state"] == "DONE"


def test_block_overrides_the_lender_named_by_an_earlier_command():
    sim, agents = lenders(beta=pool())
    agents.takes, agents.ends = 2 * SECOND, lambda run: {"state": bytes(32)}
    first, waiting = start_at(sim, "beta"), submit(sim, swarms=("beta",))
    tell(sim, "alpha", PoolsChanged(pools=(), blocked=("beta",)))
    assert ask(sim, "alpha", GetStatus())["blocked"] == ["beta"]
    assert "beta is blocked" in refused(sim, "alpha", TaskSay(task=first["id"], text="more")).message
    ended(sim, first)
    turn = submit(sim, continues=first["id"])
    sim.world.run(5 * SECOND)
    assert ["beta is blocked" in shown(sim, one)["reason"] for one in (waiting, turn)] == [True, True]
    tell(sim, "alpha", PoolsChanged(pools=()))
    assert [ended(sim, one)["state"] for one in (waiting, turn)] == ["DONE", "DONE"]


def test_no_lender_moves_a_task_to_a_swarm_that_its_borrower_has_blocked():
    sim, _ = lenders(beta=pool(), gamma=pool())
    tell(sim, "alpha", PoolsChanged(pools=(), blocked=("gamma",)))
    task = submit(sim)
    assert mentions(
        ask(sim, "beta", MoveAgent(agent="indexer-1", swarm="gamma", wait=True))["cause"],
        "does not allow",
        "to migrate",
    )
    assert ended(sim, task)["result"] == {"by": "beta"}
