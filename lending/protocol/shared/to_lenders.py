"""The transport of the fleet's borrower. It only collects messages: `FleetHost` sends them after the next commit."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from lending.protocol.shared.messages import wrap
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.service import Inbound
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MessageType

Message = tuple[PeerId, MessageType, Struct]


class FleetDirect(Direct):
    """Reaches the lenders that have answered this term's FLEET_HOST. The leader's own lender is one of them."""

    def __init__(self, context: Context, node: Direct, term: int) -> None:
        super().__init__(context)
        self._node = node
        self._term = term
        self.lenders: set[PeerId] = set()
        self.handlers: dict[int, Heard] = {}
        self.unsent: list[Message] = []

    def table(self, heard: Mapping[MessageType, Heard]) -> dict[MessageType, Inbound]:
        self.handlers |= {int(kind): row for kind, row in heard.items()}
        return {}

    def send(self, peer: PeerId, kind: MessageType, body: Struct, now: Instant, out: Outbox) -> bool:
        if kind is MessageType.LEASE_RENEW and not self._node.reaches(peer):
            self._context.dialer.visit([peer], out)  # in a large fleet, only the previous leader was connected to it
        if peer not in self.lenders:
            return False
        if (envelope := wrap(self._term, peer, kind, body, out)) is not None:
            self.unsent.append((peer, MessageType.FROM_FLEET, envelope))
        return envelope is not None

    def reaches(self, peer: PeerId) -> bool:
        return peer in self.lenders
