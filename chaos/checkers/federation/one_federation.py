"""A fleet founds exactly one federation. Eventually all its machines are members, with the expected voter count."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checkers.base import Checker
from chaos.checkers.panel import Panel
from chaos.simulator.fleet_world import FleetWorld, member_node
from chaos.simulator.host import Host, Running
from chaos.simulator.reference_chain import may_decide
from chaos.simulator.world import World
from mesh.protocol.effects import Effect, Joined
from mesh.protocol.events import InEvent
from mesh.protocol.lifecycle import Lifecycle


class OneFederation(Checker):
    """Checks that a fleet creates exactly one federation.

    The general checkers are not used for a fleet, because they require a federation to exist from the start.
    """

    name = "one-federation"
    judges = (Joined,)

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        assert isinstance(world, FleetWorld), "a Joined effect is only expected in a fleet simulation"
        if isinstance(effect, Joined) and not effect.certificate:
            for host in filter(world.founds, world.hosts.values()):
                if world.federation_of(host) is not None:
                    yield f"the node founded a second federation: {host.name} already has one"

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        assert isinstance(world, FleetWorld), "this checker requires a fleet"
        return unfinished_founding(world)


class FleetPanel(Panel):
    """Runs the checkers for a fleet scenario, whose processes may not have a chain yet."""

    def stepped(self, world: World, process: Running, event: InEvent) -> None:
        if (self._grew or self._stepped[True]) and member_node(process.host) is not None:
            super().stepped(world, process, event)


def unfinished_founding(world: FleetWorld) -> Iterator[str]:
    """Yield a message for each reason why the fleet has not finished forming its federation.

    Yields nothing if so many disks were wiped that no quorum is left, because progress is not guaranteed in that
    case.
    """
    hosts = list(world.hosts.values())
    nodes = {host.name: node for host in hosts if (node := member_node(host)) is not None}
    if has_lost_its_quorum(world):
        return
    for host in hosts:
        if host.name not in nodes:
            yield f"{host.name} has no federation"
        elif nodes[host.name].lifecycle is not Lifecycle.OPERATIONAL:
            yield f"{host.name} is {nodes[host.name].lifecycle.value}"
    chains = [node.context.chain for node in nodes.values()]
    if len({chain.head_hash for chain in chains}) > 1:
        yield "the members have different chains"
    for chain in chains[:1]:
        voters = [member for member in chain.members() if member.certified_weight]
        if len(voters) != min(world.scenario.expect, len(hosts)):
            yield f"expected {world.scenario.expect} voters (--expect), got {len(voters)}"
        living = {host.home.swarm for host in hosts}
        yield from (
            f"{one.name} is a voter but has no voting weight"
            for one in voters
            if one.swarm in living and not one.weight
        )


def has_lost_its_quorum(world: FleetWorld) -> bool:
    """Return True if so many voters have lost their keys that some federation can no longer reach a quorum."""
    chains = [node.context.chain for host in world.hosts.values() if (node := member_node(host)) is not None]
    longest = {chain.federation_id: chain for chain in sorted(chains, key=lambda chain: chain.height)}
    living = {host.home.swarm for host in world.hosts.values()}
    return any(not may_decide(living, chain.state.membership) for chain in longest.values())
