"""A lender blocks a swarm by herself, and is told of the names in her pools that admit nobody."""

import pytest

from mesh.protocol.agent_io import PoolsChanged
from mesh.protocol.commands import GetStatus, Leave
from mesh.protocol.work.commands import GetAgents, MoveAgent
from tests.support.governed import swarm_hex
from tests.support.lenders import ask, ended, lenders, pool, shown, start_at, submit, tell
from wire.time import SECOND


@pytest.mark.parametrize("by_id", [False, True])
def test_a_block_stops_only_that_swarm_until_it_is_lifted(by_id):
    sim, _ = lenders(beta=pool(count=2))
    task, other = submit(sim), submit(sim, "gamma")
    tell(sim, "beta", PoolsChanged(pools=(pool(count=2, blocked=(swarm_hex(sim, "alpha") if by_id else "alpha",)),)))
    assert ended(sim, other, "gamma")["attempt"] == 1
    assert (shown(sim, task)["state"], ask(sim, "alpha", GetAgents())["offers"]) == ("QUEUED", [])
    tell(sim, "beta", PoolsChanged(pools=(pool(count=2),)))
    assert ended(sim, task)["state"] == "DONE"


def test_status_has_near_misses_and_former_members():
    sim, _ = lenders(beta=pool(lend_to=("al", "aplha", "gamma", "beta")))
    ask(sim, "gamma", Leave())
    sim.world.run(2 * SECOND)
    short, typo, former = (line for line in ask(sim, "beta", GetStatus())["warnings"] if line.startswith("the pool"))
    assert short.endswith("called al yet; did you mean alpha?")
    assert typo.endswith("did you mean alpha?")
    assert former.endswith("no longer a member: `zenmesh lend indexer --remove gamma`")


def test_a_block_stops_the_task_of_a_pool_that_is_gone():
    sim, _ = lenders(beta=pool())
    task = submit(sim)
    for blocked, state in {(): "RUNNING", ("alpha",): "QUEUED"}.items():
        tell(sim, "beta", PoolsChanged(pools=(), blocked=blocked))
        sim.world.run(SECOND)
        assert shown(sim, task)["state"] == state


def test_a_blocked_swarm_moves_in_no_work_of_others():
    sim, _ = lenders(beta=pool(), gamma=pool(lend_to=("alpha",), blocked=("beta",)))
    task = start_at(sim, "beta")
    assert "it has blocked" in ask(sim, "beta", MoveAgent(agent="indexer-1", swarm="gamma", wait=True))["cause"]
    assert ended(sim, task)["result"] == {"by": "beta"}
