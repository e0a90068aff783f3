"""After a switch of federation, a node has its tasks before it has the blocks that make it a member."""

from mesh.protocol.node.leftovers import is_federation_file, is_federation_record
from tests.support.borrower import pool, running, show, sim_of
from wire.time import SECOND


def test_a_task_for_its_own_swarm_waits_until_the_blocks_arrive():
    sim, agents = sim_of({"alpha": (pool(),)}, "beta", "alpha")
    task, _ = running(sim, agents, swarm="alpha")
    alpha = sim["alpha"]
    sim.world.crash(alpha)
    alpha.records = [(kind, body) for kind, body in alpha.records if not is_federation_record(kind)]
    alpha.files = {name: data for name, data in alpha.files.items() if not is_federation_file(name)}
    sim.world.partition([alpha], [sim["beta"]])
    sim.world.start(alpha)
    sim.world.run(10 * SECOND)
    assert show(sim, task)["state"] == "QUEUED"
    sim.world.heal()
    sim.world.run_until(lambda: sim.node("alpha").context.chain.height > 1)
    sim.world.run(10 * SECOND)
    assert show(sim, task)["state"] == "RUNNING"
