"""A lender blocks a swarm by herself, and is told of the names in her pools that admit nobody."""

import pytest

from mesh.protocol.agent_io import PoolsChanged
from mesh.protocol.commands import GetStatus, Leave
from mesh.protocol.work.commands import GetAgents
from tests.support.governed import swarm_hex
from tests.support.lenders import ask, ended, lenders, pool, shown, submit, tell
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
