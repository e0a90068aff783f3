"""Connects the agents of `chaos.workloads.workers` to the small world, with a behaviour that the test sets.

    agents = SimulatedAgents(sim, {"beta": (Pool(type="indexer", command=("x",), count=2),)})
    agents.takes = 3 * SECOND                       # each task
    agents.runs                                     # every run that began

All hosts share one chunk store, and every directory but `NOWHERE` counts as present.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable

import msgspec

from chaos.coding.workloads.output import Workspaces
from chaos.simulator.chunk_store import SimulatedChunks
from chaos.simulator.disk import SimulatedDisk
from chaos.workloads.workers import Charge, Payment, Run, Site, Workers
from lending.protocol.effects.agent_io import Pool, RunEnded, RunTask
from lending.protocol.effects.chunk_io import MissingFound
from mesh.protocol.events import Notice
from tests.support.small_swarms import SimFederation
from tests.support.small_world import Host
from wire.rng import Rng
from wire.time import SECOND

NOWHERE = b"nowhere".ljust(32)


class _SharedChunks(SimulatedChunks):
    size = 0  # the reported size of each directory

    def missing(self, root: bytes) -> list[bytes]:
        return [root] if root == NOWHERE else []

    def carry_out(self, order: msgspec.Struct) -> msgspec.Struct | None:
        answer = super().carry_out(order)
        return msgspec.structs.replace(answer, size=self.size) if isinstance(answer, MissingFound) else answer


class SimulatedAgents:
    """The agents of all hosts of a federation."""

    load = 1000

    def __init__(self, sim: SimFederation, pools: dict[str, tuple[Pool, ...]]) -> None:
        self.sim = sim
        self.pools = sim.pools = pools
        self.takes = SECOND // 10
        self.runs: list[Run] = []
        self.work: Callable[[Run], bytes] = lambda run: json.dumps({"by": run.host}).encode()
        self.fails: Callable[[Run], str] = lambda run: ""
        self.ends: Callable[[Run], dict] = lambda run: {}  # overrides fields of RunEnded
        self.asks = False  # if set, a coding agent asks a question before it ends
        self.dies = False  # if set, a failed run is reported as if its agent had died
        self.effects: tuple[str, ...] = ()  # each run requests these effects before it ends
        self.payment: Payment | None = None  # if set, each effect is a slow action
        self.charges: list[Charge] = []
        self.workspaces: dict[str, Workspaces] = defaultdict(Workspaces)  # by host
        self._disk = SimulatedDisk(rng=Rng(0))
        self.shelf = _SharedChunks(self._disk)
        self._workers: dict[object, Workers] = {}  # by machine
        sim.world.instruct = self.take
        sim.anchors.append(self)

    def plan(self, run: Run) -> None:
        run.takes, run.effects, run.asks = self.takes, self.effects, self.asks
        run.payment = self.payment
        self.runs.append(run)

    def last_step(self) -> int:
        return SECOND // 20

    def outcome(self, run: Run) -> RunEnded:
        error = self.fails(run)
        value = None if error else self.work(run)
        ended = RunEnded(run=run.order.run, value=value, error=error, lost=self.dies, log="done\n")
        return msgspec.structs.replace(ended, **self.ends(run))

    def take(self, host: Host, order: msgspec.Struct) -> None:
        workers = self.of(host)
        assert not (isinstance(order, RunTask) and workers.busy(order.agent)), "an agent does one run at a time"
        workers.take(order)

    def of(self, host: Host) -> Workers:
        """The agents of the process that runs on `host` now."""
        world, machine = self.sim.world, host.machine

        def later(delay: int, act: Callable[[], None]) -> None:
            world.later(delay, lambda: act() if host.machine is machine else None)

        def tell(body: msgspec.Struct) -> None:
            later(0, lambda: world.deliver(host, Notice(body=body)))

        if machine not in self._workers:
            workspaces = self.workspaces[host.name]
            site = Site(host.name, self._disk, workspaces, lambda: world.now, later, tell, self.charges)
            self._workers[machine] = Workers(site, self.pools.get(host.name, ()), self)
            self._workers[machine].shelf = self.shelf
        return self._workers[machine]
