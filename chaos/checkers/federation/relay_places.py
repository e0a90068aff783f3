"""A former member never holds a slot on a relay."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.base import Checker
from chaos.checkers.consensus.statements import promised
from chaos.simulator.host import Running
from chaos.simulator.relay import alias_of
from chaos.simulator.world import World
from consensus.membership import Membership
from mesh.protocol.events import InEvent


class RelayPlaces(Checker):
    """Checks that no former member has a connection slot on the relay.

    Membership is taken from the latest epoch that a node has presented to the relay.
    """

    name = "relay-places"

    def __init__(self) -> None:
        self._members: dict[int, Membership] = {}  # by epoch
        self._read = 0  # the number of the ledger's states in `_members`

    def stepped(self, world: World, process: Running, event: InEvent) -> Iterator[str]:
        if world.relay is None or not promised(world):
            return
        for height in range(self._read, world.ledger.height + 1):
            self._members[world.ledger.state(height).epoch] = world.ledger.state(height).membership
        self._read = world.ledger.height + 1
        membership, places = self._members.get(world.relay.shown), world.relay.places
        if membership is None:  # only a Byzantine host has this epoch so far
            return
        for host in world.hosts.values():
            if host.home.swarm in membership.everyone and not membership.member(host.home.swarm):
                if host.peer in places:
                    yield f"non-member {host.name} holds a slot on the relay"
                if alias_of(host) in places:
                    yield f"non-member {host.name} holds a slot on the relay under a new peer ID"
