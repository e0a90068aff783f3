"""What a fleet's past workers cost: 100 and then 1,000 workers come and go, and autopilot expires them.

The fleet is simulated, and has three voters and two permanent workers. The other workers arrive in waves. To keep the
run short, only the first worker of each wave stays until it is OPERATIONAL, and the rest are killed on admission.
All figures are measured after the last worker has expired, and ratios compare 1,000 workers with 100.

Simulated time does not include computation. The join time is therefore the simulated time on a 100 Mbit/s network,
plus the CPU time of the newcomer's state machine. It excludes starting the process, which takes equally long in both.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from benchmarks.report import Figure
from chaos.scenarios.scenario import Scenario
from chaos.simulator.fleet_world import FleetProcess, FleetWorld, member_node
from chaos.simulator.host import Host, Running
from chaos.simulator.process import STATE
from chaos.simulator.world import SECOND
from mesh.protocol.effects import Dial, Effect, Publish, Send
from mesh.protocol.events import InEvent, PeerFound
from mesh.protocol.lifecycle import Lifecycle
from tests.support.daily_use import NOT_MEMORY
from tests.support.sizes import memory_of

FEW, MANY = 100, 1_000
VOTERS, PERMANENT, WAVE = 3, 2, 25
IDLE_S = 120  # two periods of the least frequent message
LINE = 12_500_000  # bytes a second
PATIENCE = 600 * SECOND


@dataclass(frozen=True, slots=True)
class Costs:
    """A voter's memory and disk in bytes, its idle traffic per second, and the costs of one join."""

    memory: int
    disk: int
    idle_bytes: float
    idle_dials: float
    join_s: float
    join_bytes: int


class TimedProcess(FleetProcess):
    """A process that adds the CPU time of its events to its world's `cpu_s`."""

    world: Churn

    def _handle(self, event: InEvent) -> None:
        began = time.process_time()
        super()._handle(event)
        self.world.cpu_s[self.host.name] = self.world.cpu_s.get(self.host.name, 0) + time.process_time() - began


class Churn(FleetWorld):
    """A fleet without mDNS, in which each machine has the voters as its bootstrap peers."""

    processes = TimedProcess

    def __init__(self, workers: int) -> None:
        swarms = VOTERS + PERMANENT + workers + 2  # and one newcomer for each measurement
        super().__init__(Scenario(seed=1, swarms=swarms, govern=True, expect=VOTERS, founders=VOTERS, autopilot=True))
        self.cpu_s: dict[str, float] = {}
        self._traffic = Counter[object]()
        self._unused = list(self.hosts.values())
        self._voters = self._arrive(VOTERS)
        self._until(lambda: all(map(_is_operational, self._voters)) and len(self._chain.validators()) == VOTERS)
        permanent = self._arrive(PERMANENT)
        self._until(lambda: all(map(_is_operational, permanent)))

    def come_and_go(self, workers: int) -> None:
        for _ in range(workers // WAVE):
            first, *others = self._arrive(WAVE)
            self._until(lambda first=first, others=others: self._kill_admitted(others) and _is_operational(first))
            self.crashed(first, "scaled in")
        self._until(lambda: len(self._chain.members()) == VOTERS + PERMANENT, step=SECOND)

    def measure(self) -> Costs:
        voter = self._voters[0]
        self.run(self.now + IDLE_S * SECOND // 2)
        self._traffic.clear()
        self.run(self.now + IDLE_S * SECOND)
        idle_bytes, idle_dials = self._traffic["sent", voter] / IDLE_S, self._traffic["dials", voter] / IDLE_S
        memory = memory_of(member_node(voter), without=NOT_MEMORY)
        disk = sum(len(data) for path, data in voter.disk.image().items() if path in voter.disk.names(STATE))
        began, newcomer = self.now, self._unused[0]
        for other in self.hosts.values():
            self.links.conditions(other, newcomer).bytes_per_s = LINE
        self._arrive(1)
        self._until(lambda: _is_operational(newcomer), step=SECOND // 1000)
        join_s = (self.now - began) / SECOND + self.cpu_s[newcomer.name]
        self.crashed(newcomer, "scaled in")
        return Costs(memory, disk, idle_bytes, idle_dials, join_s, self._traffic["received", newcomer.peer])

    def release(self, process: Running, effect: Effect) -> None:
        if isinstance(effect, Send | Publish):
            self._traffic["sent", process.host] += len(effect.message)
        if isinstance(effect, Send):
            self._traffic["received", effect.peer] += len(effect.message)
        self._traffic["dials", process.host] += isinstance(effect, Dial)

    def _advertise(self, second: int) -> None:
        pass

    @property
    def _chain(self):
        return member_node(self._voters[0]).context.chain

    def _arrive(self, count: int) -> list[Host]:
        hosts, self._unused = self._unused[:count], self._unused[count:]
        for host in hosts:
            self.start(host)
            for number in range(1, VOTERS + 1):
                seed = self.hosts[f"s{number}"]
                host.process.feed(PeerFound(source="bootstrap", peer=seed.peer, addresses=(seed.address,)))
        return hosts

    def _kill_admitted(self, hosts: list[Host]) -> bool:
        """Kill the hosts that have been admitted. Return True if none is left."""
        for host in hosts:
            if host.process is not None and self._chain.member(host.home.swarm) is not None:
                self.crashed(host, "scaled in")
        return all(host.process is None for host in hosts)

    def _until(self, condition: Callable[[], bool], step: int = SECOND // 5000) -> None:
        limit = self.now + PATIENCE
        while not condition():
            assert self.now < limit, "the fleet is stuck"
            self.run(self.now + step)


def _is_operational(host: Host) -> bool:
    node = member_node(host)
    return node is not None and node.lifecycle is Lifecycle.OPERATIONAL


def run(few: int = FEW, many: int = MANY) -> Iterator[Figure]:
    fleet = Churn(many)
    fleet.come_and_go(few)
    before = fleet.measure()
    fleet.come_and_go(many - few)
    after = fleet.measure()
    for name, field, scale, unit, aim, limit in (
        ("a voter's memory", "memory", 1e6, "MB", "", None),
        ("a voter's disk", "disk", 1e6, "MB", "", None),
        ("a voter's idle traffic", "idle_bytes", 1e3, "kB/s", "1 ×", 1.2),
        ("a voter's idle dials", "idle_dials", 1, "per s", "none", None),
        ("a newcomer's join time", "join_s", 1, "s", "at most 2 ×", 40),
        ("a newcomer's download", "join_bytes", 1e6, "MB", "", None),
    ):
        first, second = getattr(before, field) / scale, getattr(after, field) / scale
        yield Figure(
            name=f"{name} after {few:,} and {many:,} workers",
            value=f"{first:.2f} and {second:.2f} {unit}",
            ratio=second / first if first else None,
            aim=aim,
            limit=limit,
        )
