"""Property S9: no honest node penalizes an honest peer or disconnects it without a valid reason, under any faults.

This can be guaranteed because Byzantine hosts alter only the messages that they send, and honest nodes forward only
messages that they have verified. The exceptions are:

- A key that twins share does not count as honest.
- A wrong clock makes honest timestamps look future-dated, which incurs a penalty but never a conviction.
- A connection may be closed after a network fault, or because of the connection limit.
- A node with a corrupted disk may have forgotten the members.
- Under queen governance, a peer may not be a member at the node's own chain height.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.base import Checker
from chaos.checkers.consensus.statements import promised
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from mesh.protocol.effects import Disconnect, Effect, Excuse, Penalize
from wire.errors import Offence
from wire.ids import PeerId
from wire.time import SECOND

_SLACK = SECOND  # clocks drift, and a node handles an event after it has happened


class NoFalseBlame(Checker):
    """Checks every penalty and every disconnect, including refused connections."""

    name = "honour"
    judges = (Penalize, Disconnect)

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        if not process.host.honest or not isinstance(effect, Penalize | Disconnect):
            return
        accused = world.host_of(effect.peer)
        if accused is None or not accused.honest:
            return
        if isinstance(effect, Penalize):
            divided = world.scenario.govern and not promised(world)
            if effect.offence is not Offence.FUTURE_CLOCK and not divided:
                yield f"the node penalized honest peer {accused.name} for {effect.offence}: {effect.detail}"
        elif not (process.host.rotten or _excused(world, process, effect) or _is_unknown_to(world, process, accused)):
            yield f"the node disconnected honest peer {accused.name}: {effect.reason}"


def _excused(world: World, process: Running, effect: Disconnect) -> bool:
    """Return True if a disconnect has a valid reason.

    There are two valid reasons. Either the connection limit was reached, or the connection timed out because of a
    network fault, a paused process, or this node's departure from the federation.
    """
    if effect.excuse is Excuse.SILENCE:
        return _disturbed(world, process, effect.peer) or bool(process.inbox) or _was_out(world, process, effect.peer)
    return effect.excuse is Excuse.NO_ROOM


def _was_out(world: World, process: Running, peer: PeerId) -> bool:
    """Return True if this node's swarm has been a non-member at any time since the node's handshake with `peer`.

    If so, `peer` may still treat the node as a non-member, even if the swarm has since been readmitted.
    """
    link, ledger = process.node.context.links.get(peer), world.ledger
    since = ledger.height if link is None or link.hello is None else min(link.hello.height, ledger.height)
    swarm = process.host.home.swarm
    return any(ledger.state(height).membership.member(swarm) is None for height in range(since, ledger.height + 1))


def _disturbed(world: World, process: Running, peer: PeerId) -> bool:
    """Return True if a fault affected the link to `peer` while the node was waiting for HELLO or a ping response.

    The fault counts if it was active at any time after the wait began. A fixed grace period after each fault would be
    inaccurate, because the node's timeouts can change during the wait.
    """
    link, disturbed = process.node.context.links.get(peer), world.links.disturbed(process.host, peer)
    if link is None or disturbed is None:
        return disturbed is not None
    asked = link.unanswered[1] if link.established else link.last_ping
    return world.now - disturbed <= process.host.clocks.monotonic(world.now) - asked + _SLACK


def _is_unknown_to(world: World, process: Running, accused: Host) -> bool:
    """Return True if `accused` is not a member at the chain height of `process`."""
    if not world.scenario.govern:
        return False
    if not process.host.byzantine:
        world.ledger.follow(process.node.context.chain)
    height = process.node.context.chain.height
    return world.ledger.state(min(height, world.ledger.height)).membership.member(accused.home.swarm) is None
