"""Routes each message to the service that handles it.

The registry (`wire.types`) specifies each type's channels and size limit, and whether a non-member may send it. A
banned non-member is ignored. A banned member may still use the priority channel and submit transactions, because
starting a new term is a transaction. An unknown type is counted and ignored, so that a federation can be upgraded one
node at a time.
"""

from __future__ import annotations

from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import Linked
from mesh.protocol.node.registry import Services
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.declarations import DECLARATIONS
from mesh.protocol.peers.links import Link
from mesh.protocol.topics import state_topic
from wire import cbor
from wire.errors import DecodeError, Offence, ProtocolViolation, RemoteError
from wire.frame import unpack_message
from wire.ids import PeerId
from wire.memo import read_once
from wire.time import Instant
from wire.types import REGISTRY, Channel, MessageType

_TYPES: dict[int, MessageType] = {kind.value: kind for kind in MessageType}
_unpack_once = read_once(unpack_message)  # gossip: it is read to relay it, then to use it
_RECEIVED = {kind: f"received_{kind.name.lower()}" for kind in MessageType}  # names of counters


class Dispatch:
    """Checks incoming messages, and passes each to its service."""

    def __init__(self, context: Context, services: Services) -> None:
        self._context = context
        self._services = services
        services.notices[Linked].append(self._apply_declarations)

    def message(self, peer: PeerId, channel: Channel, message: bytes, now: Instant, out: Outbox) -> None:
        link = self._context.links.get(peer)
        if link is None or link.sent_off:
            return  # the link is closed, or is being closed
        link.last_heard = now
        banned = self._context.scores.banned(peer, now)
        if banned and link.swarm is None:
            self._context.counters["messages_of_banned"] += 1
            return
        kind, payload = self._unpack(message, channel)
        if kind is None:
            return
        if banned and channel is not Channel.PRIORITY and kind is not MessageType.TX_SUBMIT:
            self._context.counters["messages_of_banned"] += 1
            return
        if kind in DECLARATIONS:
            link.declarations.received[kind] = payload
        if link.swarm is None and not REGISTRY[kind].stranger:
            self._context.counters["messages_of_strangers"] += 1
            return  # not penalized: one side may learn of the membership before the other
        if link.established or kind not in DECLARATIONS:
            self._handle(link, kind, payload, now, out)

    def _apply_declarations(self, linked: Linked, now: Instant, out: Outbox) -> None:
        """Handle the declarations that arrived before the link was established."""
        link = linked.link
        for kind, payload in link.declarations.received.items() if link.established else ():
            try:
                self._handle(link, kind, payload, now, out)
            except RemoteError as error:
                out.blame(link.peer, error.offence, error.detail)

    def _handle(self, link: Link, kind: MessageType, payload: bytes, now: Instant, out: Outbox) -> None:
        if inbound := self._services.messages.get(kind):
            body = payload if issubclass(inbound.body, bytes) else cbor.decode_as(payload, inbound.body)
            inbound.handle(link, body, now, out)
        elif gossip := self._services.gossip.get(kind):
            gossip.handle(payload, now, out)
        else:
            self._context.counters["unexpected_messages"] += 1  # a JOIN_RESPONSE that came after another one

    def gossip(self, topic: str, message: bytes, now: Instant, out: Outbox) -> None:
        """Pass a gossip message to the service that handles it.

        The message was verified before it was relayed, but the service verifies it again.
        """
        if topic != state_topic(self._context.federation):
            return
        kind, payload = self._unpack(message, Channel.GOSSIP)
        if kind is not None:
            self._services.gossip[kind].handle(payload, now, out)

    def check_gossip(self, forwarder: PeerId, topic: str, message: bytes, now: Instant) -> bool:
        """Whether a gossip message is authentic.

        A message that cannot be verified is not relayed, but its forwarder is not penalized.

        Raises:
            RemoteError: the message is invalid, so an honest member would not have relayed it.
        """
        context = self._context
        if topic != state_topic(context.federation) or context.swarm_of(forwarder) is None:
            return False
        if context.scores.banned(forwarder, now):
            context.counters["gossip_of_banned"] += 1
            return False
        kind, payload = self._unpack(message, Channel.GOSSIP)
        return kind is not None and self._services.gossip[kind].verify(payload)

    def _unpack(self, message: bytes, channel: Channel) -> tuple[MessageType | None, bytes]:
        """Check a message's channel and size. Return (type, payload). The type is None if it is unknown."""
        code, payload = (_unpack_once if channel is Channel.GOSSIP else unpack_message)(message)
        kind = _TYPES.get(code)
        if kind is None:
            self._context.counters["unknown_messages"] += 1
            return None, b""
        spec = REGISTRY[kind]
        if channel not in spec.channels:
            raise ProtocolViolation(f"{kind.name} is not allowed on channel {channel}")
        if len(payload) > spec.limit:
            raise DecodeError(
                f"{kind.name} is {len(payload)} bytes, which exceeds the limit of {spec.limit}", Offence.OVERSIZE
            )
        self._context.counters[_RECEIVED[kind]] += 1
        return kind, payload
