"""An injected bug in the clock that expires shared tasks."""

from __future__ import annotations

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from lending.protocol.shared.clock import FleetClock
from mesh.protocol.node.node import Node
from wire.ids import PeerId
from wire.time import Instant


def _own_time(clock: FleetClock, voter: PeerId, now: Instant) -> tuple[int, int] | None:
    return FleetClock._time_of(clock, clock._context.me.peer, now)


class LeaderTrustsOwnClock(Rules):
    """Injected bug: the leader assumes that every voter's clock agrees with its own."""

    def booted(self, process: Running) -> None:
        if isinstance(process.node, Node):
            plant(process.node.services.find(FleetClock)._time_of, _own_time)
