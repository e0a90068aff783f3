"""Performs the hostile actions: copying a home, ignoring selected peers, sending garbage, and Byzantine voting.

A host that performs any of these actions stays marked as `byzantine`, even after the action ends.
"""

from __future__ import annotations

from copy import copy

from chaos.faults.byzantine import ByzantineQueen
from chaos.faults.forged_work import cheat
from chaos.faults.network import spoil
from chaos.scenarios.actions import Cheat, Cut, Deceive, Lie, Silence, Twin
from chaos.simulator.disk import SimulatedDisk
from chaos.simulator.fleet_world import FleetWorld, member_node
from chaos.simulator.host import Host
from chaos.simulator.world import Handlers, World
from consensus.chain import Chain
from wire.time import MILLISECOND


def _twin(world: World, action: Twin, host: Host) -> None:
    name = f"{action.host}'"
    if name in world.hosts:
        return
    twin = world.add_host(host.home, name)
    twin.disk = SimulatedDisk.from_files(host.disk.image(), twin.disk.rng)
    twin.boots, twin.archive = host.boots, copy(host.archive)
    twin.byzantine = host.byzantine = True
    world.start(twin)


def _silence(world: World, action: Silence, host: Host) -> None:
    host.byzantine = True
    spoil(world, Cut(at_ms=0, sources=(action.host,), targets=action.towards, for_ms=action.for_ms, both=False))


def _lie(world: World, action: Lie, host: Host) -> None:
    host.byzantine = True
    world.rules.lies[host.name] = action.rate

    def stop() -> None:
        world.rules.lies.pop(action.host, None)

    world.later(action.for_ms * MILLISECOND, stop)


def _deceive(world: World, action: Deceive, host: Host) -> None:
    if isinstance(world, FleetWorld) and member_node(host) is None:
        return
    host.byzantine = True
    liar = world.rules.deceivers.get(host.name)
    if liar is None:
        liar = world.rules.deceivers[host.name] = _byzantine_queen(world, host)
    liar.lies[action.lie] = action.rate

    def stop() -> None:
        liar.lies.pop(action.lie, None)

    world.later(action.for_ms * MILLISECOND, stop)


def _byzantine_queen(world: World, host: Host) -> ByzantineQueen:

    def chain() -> Chain | None:
        return None if host.process is None else host.process.node.context.chain

    def wall_ms() -> int:
        return host.clocks.wall_ms(world.now)

    node = member_node(host)
    federation = world.colony.federation if node is None else node.context.federation
    return ByzantineQueen(host.home.swarm, host.home.queen, federation, chain, wall_ms)


HOSTILITY: Handlers = {
    Twin: _twin,
    Silence: _silence,
    Lie: _lie,
    Deceive: _deceive,
    Cheat: cheat,
}
