"""A simulated fleet of three voters that each lend one pool, with a leader for its shared tasks."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from consensus.secret import Secret
from lending.protocol.commands.task_commands import TaskList, TaskShow, TaskSubmit, TaskWait
from lending.protocol.config import NodeConfig
from lending.protocol.effects.agent_io import Pool, PoolsChanged
from lending.protocol.shared.host import FleetHost
from mesh.protocol.commands import Failure
from mesh.protocol.parsing import Shared
from tests.support import images
from tests.support.lenders import Row, ask, pool, tell
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire.time import SECOND

NAMES = "alpha", "beta", "gamma"
SECRET = Secret(bytes(range(32)))


@dataclass
class SharedFleet:
    """`leader` is the first leader. `one` and `other` are the remaining voters."""

    sim: SimFederation
    agents: SimulatedAgents
    leader: str
    one: str
    other: str

    def ask(self, operation: Any, at: str = "") -> Row:
        return ask(self.sim, at or self.other, Shared(operation))

    def refused(self, operation: Any, at: str = "") -> Failure:
        outcome = self.sim.world.ask(self.sim[at or self.other], Shared(operation))
        assert isinstance(outcome, Failure), outcome
        return outcome

    def submit(self, **fields: Any) -> Row:
        return self.ask(TaskSubmit(type="indexer", **fields))

    def start(self, **fields: Any) -> Row:
        """Submit a task, and wait until an agent is running it."""
        before, task = len(self.agents.runs), self.submit(**fields)
        self.sim.world.run_until(lambda: len(self.agents.runs) > before)
        return task

    def show(self, task: Row) -> Row:
        return self.ask(TaskShow(task=task["id"]))

    def wait(self, task: Row) -> Row:
        return self.ask(TaskWait(task=task["id"], wait_s=60))

    def host(self, name: str) -> FleetHost:
        return self.sim.node(name).services.find(FleetHost)

    def serving(self, *names: str) -> str:
        """Wait until one of these voters is serving, and return its name."""
        running = [name for name in names or self.sim.hosts if self.sim[name].process]
        self.sim.world.run_until(lambda: any(self.host(name).is_serving for name in running))
        return next(name for name in running if self.host(name).is_serving)

    def kill_leader(self) -> str:
        """Kill the serving leader, and return the name of its successor."""
        self.sim.world.crash(self.sim[self.serving()])
        return self.serving()

    def isolate_leader(self) -> None:
        self.sim.world.partition([self.sim[self.leader]], [self.sim[self.one], self.sim[self.other]])

    def configure(self, name: str, *pools: Pool, blocked: tuple[str, ...] = ()) -> None:
        tell(self.sim, name, PoolsChanged(pools=pools, blocked=blocked))


def shared_fleet(**config: Any) -> SharedFleet:
    sim, agents = _formed(**config)
    fleet = SharedFleet(sim, agents, "", "", "")
    fleet.leader = fleet.serving()
    fleet.one, fleet.other = (name for name in NAMES if name != fleet.leader)
    return fleet


@images.cached
def _formed(**config: Any) -> tuple[SimFederation, SimulatedAgents]:
    sim = SimFederation(*NAMES, config=NodeConfig(secret=SECRET, **config))
    agents = SimulatedAgents(sim, dict.fromkeys(NAMES, (pool(),)))
    sim.form()
    ask(sim, "alpha", Shared(TaskList()))
    sim.world.run(SECOND)
    return sim, agents
