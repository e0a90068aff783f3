"""A request stays with the owner that accepts it, so a caller avoids owners whose agents cannot start."""

from lending.protocol.effects.agent_io import AgentGone, Hold
from tests.support.borrower import submit, wait
from tests.support.hosting import World, hosted
from tests.support.lenders import tell


def test_requests_go_to_a_working_owner_even_if_a_broken_one_is_cheaper():
    world = World(beta=(hosted(count=1),), gamma=(hosted(count=1, cost_milli=1),))
    tell(world.sim, "beta", AgentGone(agent="indexer-1", reason=Hold.REFUSED))
    world.run(3)
    tasks = [submit(world.sim) for _ in range(10)]
    world.run(2)
    assert world.tasks("beta") == []
    assert {wait(world.sim, task)["swarm"] for task in tasks} == {"gamma"}
