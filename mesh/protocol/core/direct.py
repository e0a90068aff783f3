"""Sends direct messages to any node, including this node itself.

This lets a swarm borrow its own agents with the same protocol that it uses for other swarms' agents. A message to
this node is delivered through a timer, so that no service is re-entered.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from itertools import count
from typing import Any, NamedTuple

import msgspec

from mesh.protocol.core.context import Context
from mesh.protocol.core.sendable import Unsendable, fitted, sendable
from mesh.protocol.core.service import Inbound
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.declarations import DECLARATIONS
from mesh.protocol.peers.links import Link
from mesh.protocol.trace import TraceKind
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import Channel, MessageType

Handle = Callable[[PeerId, Any, Instant, Outbox], None]

# A message keeps its link probed this long, which exceeds the lease renewal interval. A declaration does not, because
# it is sent to all members and implies no shared work.
_WATCHED = seconds(15)
_ENDS = (MessageType.TASK_RESULT, MessageType.TASK_ACK)
# A message in `_ENDS` proves liveness for this long. Without this, pings would be half of a busy swarm's traffic.
_PROVEN = seconds(5)


class Heard(NamedTuple):
    """The body type and handler for a message that may come from any member's node, including this node."""

    body: type[msgspec.Struct]
    handle: Handle


class Direct:
    """Sends messages to connected members and to this node."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._local: dict[MessageType, Handle] = {}
        self._numbers = count()
        self.unaware: dict[PeerId, int] = {}  # peers that may be unaware of a takeover until they report this height

    def table(self, heard: Mapping[MessageType, Heard]) -> dict[MessageType, Inbound]:
        """Build a service's table of inbound message handlers from `heard`.

        The same handlers are also registered for messages that this node sends to itself.
        """
        self._local |= {kind: row.handle for kind, row in heard.items()}
        return {kind: Inbound(row.body, _by_peer(row.handle, kind)) for kind, row in heard.items()}

    def send(self, peer: PeerId, kind: MessageType, body: msgspec.Struct, now: Instant, out: Outbox) -> bool:
        """Send a message and return True. Return False if `peer` is unreachable or would reject the message."""
        if not self.reaches(peer):
            return False
        is_local = peer == self._context.me.peer
        try:
            body, payload = (fitted(kind, body), b"") if is_local else sendable(kind, body)
        except Unsendable as error:
            out.trace(TraceKind.UNSENDABLE, peer=peer, type=kind.name, why=str(error))
            return False
        if is_local:
            self._context.timers.set(("direct", next(self._numbers)), now + 1, partial(self._local[kind], peer, body))
            return True
        out.send(peer, Channel.MESH, kind, payload)
        if kind not in DECLARATIONS:
            self._context.links.watch(peer, now + _WATCHED, now)
        elif (link := self._context.links.get(peer)) is not None:
            link.declarations.sent[kind] = payload
        return True

    def reaches(self, peer: PeerId) -> bool:
        """Return True if a message to `peer` can be sent now."""
        link = self._context.links.get(peer)
        return peer == self._context.me.peer or (link is not None and link.established and peer not in self.unaware)


class Wrapped(Direct):
    """A `Direct` that delegates to another one. Subclasses change where or when messages are sent."""

    def __init__(self, context: Context, inner: Direct) -> None:
        super().__init__(context)
        self._inner = inner

    def table(self, heard: Mapping[MessageType, Heard]) -> dict[MessageType, Inbound]:
        return self._inner.table(heard)

    def send(self, peer: PeerId, kind: MessageType, body: msgspec.Struct, now: Instant, out: Outbox) -> bool:
        return self._inner.send(peer, kind, body, now, out)

    def reaches(self, peer: PeerId) -> bool:
        return self._inner.reaches(peer)


class ToBorrowers(Wrapped):
    """Sends a lender's messages to borrowers, redirecting those for a replaced queen to its successor."""

    def send(self, peer: PeerId, kind: MessageType, body: msgspec.Struct, now: Instant, out: Outbox) -> bool:
        return super().send(self._context.successor_of(peer), kind, body, now, out)

    def reaches(self, peer: PeerId) -> bool:
        return super().reaches(self._context.successor_of(peer))


def _by_peer(handle: Handle, kind: MessageType) -> Callable[[Link, Any, Instant, Outbox], None]:
    def handle_link(link: Link, body: Any, now: Instant, out: Outbox) -> None:
        handle(link.peer, body, now, out)
        if kind in _ENDS:
            link.proven_until = now + _PROVEN

    return handle_link
