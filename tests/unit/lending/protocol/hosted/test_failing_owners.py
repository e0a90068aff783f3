"""A request stays with the owner that accepts it, so a caller avoids owners whose agents cannot start."""

from lending.protocol.effects.agent_io import AgentGone, Hold
from tests.support.borrower import submit, wait
from tests.support.hosting import World, hosted
from tests.support.lenders import tell


def test_requests_go_to_the_only_owner_whose_pool_works():
    world = World(beta=(hosted(),), gamma=(hosted(),), delta=(hosted(),))
    for owner in ("beta", "gamma"):
        for agent in hosted().agents():
            tell(world.sim, owner, AgentGone(agent=agent, reason=Hold.REFUSED))
    world.run(2)
    tasks = [submit(world.sim) for _ in range(20)]
    world.run(2)
    assert world.tasks("beta") == world.tasks("gamma") == []
    assert {wait(world.sim, task)["swarm"] for task in tasks} == {"delta"}
