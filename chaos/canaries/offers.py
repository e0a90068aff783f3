"""An injected bug that leaves a new member unaware of the agents that it may borrow."""

from __future__ import annotations

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from mesh.protocol.discovery.handshake import Handshake
from mesh.protocol.node.dispatch import Dispatch
from mesh.protocol.node.node import Node
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant
from wire.types import Channel


class OffersSentOnce(Rules):
    """Injected bug: offers that arrive before the chain lists their sender are discarded, and never sent again."""

    def booted(self, process: Running) -> None:
        if isinstance(node := process.node, Node):
            plant(node._dispatch.message, _discard_early)
            plant(node.services.find(Handshake)._repair, lambda _, link, probe, now, out: None)


def _discard_early(
    dispatch: Dispatch, peer: PeerId, channel: Channel, message: bytes, now: Instant, out: Outbox
) -> None:
    link = dispatch._context.links.get(peer)
    if link is not None and link.swarm is None:
        link.declarations.received.clear()
    Dispatch.message(dispatch, peer, channel, message, now, out)
