"""Sends the shared log's messages, and checks that their senders know the fleet's secret."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from msgspec import Struct

from consensus.secret import Secret
from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import in_reach
from mesh.protocol.core.service import Inbound
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.shared_log import messages
from wire.ids import PeerId
from wire.time import Instant
from wire.types import Channel, MessageType

_TYPES: dict[type[Struct], MessageType] = {
    messages.LogWanted: MessageType.LOG_WANTED,
    messages.LogPrepare: MessageType.LOG_PREPARE,
    messages.LogPromise: MessageType.LOG_PROMISE,
    messages.LogFetch: MessageType.LOG_FETCH,
    messages.LogEntries: MessageType.LOG_ENTRIES,
    messages.LogAppend: MessageType.LOG_APPEND,
    messages.LogAck: MessageType.LOG_ACK,
    messages.LogSurvey: MessageType.LOG_SURVEY,
    messages.LogReport: MessageType.LOG_REPORT,
}

Handler = Callable[[PeerId, Any, Instant, Outbox], None]


class LogPeers:
    """The other nodes, as the shared log sees them."""

    def __init__(self, context: Context, secret: Callable[[], Secret | None]) -> None:
        self._context = context
        self.secret = secret
        self._proofs: dict[PeerId, bytes] = {}  # the last one on each link

    def send(self, peer: str, body: type[Struct], *fields: object, out: Outbox) -> None:
        """Send a message with this node's proof and `fields`, if the peer is connected."""
        secret, peer = self.secret(), PeerId(peer)
        if secret is not None and self.is_linked(peer):
            out.send(peer, Channel.MESH, _TYPES[body], body(secret.proof(self._context.me.peer, peer), *fields))

    def table(self, handlers: dict[type[Struct], Handler]) -> dict[MessageType, Inbound]:
        """Return a service's message table, whose handlers receive only messages with a valid proof."""

        def checked(handle: Handler) -> Callable[[Link, Any, Instant, Outbox], None]:
            def check(link: Link, body: Any, now: Instant, out: Outbox) -> None:
                self._proofs[link.peer] = body.proof
                if self.is_proven(link.peer):
                    handle(link.peer, body, now, out)
                else:
                    self._context.counters["fleet_wrong_secrets"] += 1

            return check

        return {_TYPES[body]: Inbound(body, checked(handle)) for body, handle in handlers.items()}

    def forget(self, peer: PeerId) -> None:
        self._proofs.pop(peer, None)

    def is_proven(self, peer: PeerId) -> bool:
        secret = self.secret()
        return secret is not None and secret.proves(self._proofs.get(peer, b""), peer, self._context.me.peer)

    def is_linked(self, peer: str) -> bool:
        return self._context.links.is_established(PeerId(peer))

    def chain_voters(self) -> tuple[str, ...]:
        """Return the peer IDs of the federation's voters, sorted."""
        chain = self._context.chain
        everyone = chain.state.membership.everyone
        return tuple(sorted(everyone[voter.swarm].peer for voter in chain.validators().validators))

    def problems(self, peers: Iterable[str], now: Instant) -> list[str]:
        """Describe each of `peers` that is known to be unable to store the log."""
        context, found = self._context, []
        for peer in (PeerId(one) for one in peers if one != context.me.peer):
            link, name = context.links.get(peer), context.name_of_peer(peer)
            if link is None or not link.established or not link.swarm or not in_reach(context, link.swarm, now):
                found.append(f"{name} is unreachable")
            elif peer in self._proofs and not self.is_proven(peer):
                found.append(f"{name} has a different secret")
        return found
