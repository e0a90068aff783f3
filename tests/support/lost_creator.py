"""A simulated federation from before consensus: its creator alpha governs alone, and may never return.

sim = of_before("beta", "gamma", "delta")        # all are down
start(sim, "beta", "gamma", "delta")             # updated, and ready to govern
"""

from __future__ import annotations

from consensus.governance.proposals import Choice
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import MemoryPut
from mesh.protocol.config import VotingPolicy
from tests.support import images
from tests.support.small_swarms import CREATORS_RULE, SimFederation
from wire.time import SECOND

READY = NodeConfig(govern_patience=60 * SECOND, voting=VotingPolicy(default=Choice.APPROVE))


@images.cached
def of_before(*names: str) -> SimFederation:
    """Return a federation that alpha governs alone. Alpha has written a value, and all nodes are stopped."""
    sim = SimFederation("alpha", *names, config=CREATORS_RULE)
    sim.form()
    sim.world.ask(sim["alpha"], MemoryPut(key="plan", value=b'"by alpha"'))
    sim.settle()
    sim.world.run(30 * SECOND)  # let every node learn the others' addresses
    for host in sim.hosts.values():
        sim.world.stop(host)
    return sim


def start(sim: SimFederation, *names: str, config: NodeConfig = READY) -> None:
    sim.config = config
    for name in names:
        sim.world.start(sim[name])
    sim.world.run(10 * SECOND)
