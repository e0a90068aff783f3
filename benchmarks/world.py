"""The simulator's speed: a federation forms on simulated hosts, then runs with one write per second in total.

Every node runs the real code, so the figures show both how long a scenario takes and what the protocol costs a node.
The connections of a full mesh grow quadratically with the members, and all are created at the start.

All times are CPU times, because a world uses one core and other programs may be running. Each world except the first
has a CPU budget, and ends when it is used up; the figures show how much virtual time that covered.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Iterator
from functools import partial

import msgspec

from benchmarks.report import Figure
from chaos.checkers import ALL, Broken, Panel
from chaos.faults.dispatch import perform
from chaos.scenarios.actions import Remove, Write
from chaos.scenarios.generator import generate, users
from chaos.scenarios.named import named
from chaos.scenarios.scenario import Scenario
from chaos.simulator.runner import rare_collections
from chaos.simulator.runner import run as run_scenario
from chaos.simulator.world import SECOND, World
from mesh.protocol.commands import MemoryPut
from mesh.protocol.config import ProfileName
from wire.rng import Rng

LIVES = ((10, 60, 60), (100, 60, 60), (1_000, 60, 60))  # swarms, virtual seconds, CPU seconds at most
TORTURED, TORTURED_S, AIM_S, BUDGET_S = 100, 600, 30, 120
PARTITIONED, PARTITIONED_S = 40, 300
_STEP = SECOND // 50  # the interval between checks of the CPU budget


def run() -> Iterator[Figure]:
    with rare_collections():
        yield _partition()
        gc.collect()
        yield _torture()
        for swarms, seconds, budget in LIVES:
            gc.collect()  # a world has many reference cycles, and slows the next one until it is collected
            yield from _life(swarms, seconds, budget)


def _partition() -> Figure:
    """Run the scenario of `zenmesh chaos run partition`: writes, tasks and decisions, with all checkers."""
    began = time.process_time()
    report = run_scenario(named("partition", swarms=PARTITIONED, faults_s=PARTITIONED_S))
    return Figure(
        name=f"partition of {PARTITIONED} swarms, {PARTITIONED_S} virtual s",
        value=f"{time.process_time() - began:.1f} s, {report.events:,} events",
        broken=str(report.violation or ""),
    )


def _life(swarms: int, seconds: int, budget: int) -> Iterator[Figure]:
    began = time.process_time()
    world = World(Scenario(seed=1, swarms=swarms, profile=ProfileName.WAN))
    for host in world.hosts.values():
        world.start(host)
    yield Figure(name=f"{swarms} nodes start", value=f"{time.process_time() - began:.1f} s")
    hosts = list(world.hosts.values())
    for second in range(seconds):
        turn = hosts[second % swarms], MemoryPut(key=f"k{second}", value=b"%d" % second)
        world.at(second * SECOND, partial(world.ask, *turn))
    took = _until(world, seconds * SECOND, budget)
    virtual = world.now / SECOND
    yield Figure(name=f"{swarms} swarms: virtual time that was run", value=f"{virtual:.2f} of {seconds} s")
    yield Figure(name=f"{swarms} swarms: events a second", value=f"{world.events / took:,.0f}")
    yield Figure(name=f"{swarms} swarms: virtual / CPU time", value=f"{virtual / took:.3f}")


def _torture() -> Figure:
    """Run random faults with all checkers, until the end or until the budget is used up."""
    scenario = tortured()
    world = World(scenario, (Panel([checker() for checker in ALL]),))
    for action in scenario.actions:
        world.at(action.at_ms * 1_000, partial(perform, world, action))
    for host in list(world.hosts.values()):
        world.start(host)
    broken = ""
    try:
        took = _until(world, TORTURED_S * SECOND, BUDGET_S)
    except Broken as violation:
        took, broken = float("nan"), str(violation)
    return Figure(
        name=f"{TORTURED} swarms, faults and checkers, {TORTURED_S} virtual s",
        value=f"{world.now / SECOND:.0f} virtual s in {took:.1f} s",
        aim=f"under {AIM_S} s",
        broken=broken,
    )


def tortured() -> Scenario:
    """Return a fuzzing-style scenario with internet link conditions and one write per second in total."""
    drawn = generate(1, TORTURED, faults_s=TORTURED_S)
    faults = [action for action in drawn.actions if not isinstance(action, Write | Remove)]
    writes = users(Rng(1), [f"s{number}" for number in range(1, TORTURED + 1)], TORTURED_S, 1)
    actions = tuple(sorted(faults + writes, key=lambda action: action.at_ms))
    return msgspec.structs.replace(drawn, profile=ProfileName.WAN, actions=actions)


def _until(world: World, end: int, budget: int) -> float:
    """Run until `end` or until the budget is used up, and return the CPU seconds used."""
    began = time.process_time()
    while world.now < end and time.process_time() - began < budget:
        world.run(min(end, world.now + _STEP))
    return time.process_time() - began
