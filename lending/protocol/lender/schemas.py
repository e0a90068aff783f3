"""Sends a pool's schema to the members that may borrow from the pool."""

from __future__ import annotations

from collections.abc import Mapping

from lending.protocol.lender.state import LenderState
from lending.protocol.schemas import SchemaAnswer, SchemaRequest
from lending.protocol.senders import guarded
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.service import Inbound, Service
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MessageType


class OwnSchemas(Service):
    """Answers SCHEMA_REQUEST."""

    def __init__(self, context: Context, direct: Direct, lender: LenderState) -> None:
        self._context = context
        self._direct = direct
        self._lender = lender

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {MessageType.SCHEMA_REQUEST: Heard(SchemaRequest, self._on_request)}
        return self._direct.table(guarded(self._context, heard, {}))

    def _on_request(self, peer: PeerId, request: SchemaRequest, now: Instant, out: Outbox) -> None:
        roster = self._lender.roster
        pool = roster.pools.get(request.type)
        is_lent = pool is not None and self._lender.entitlement.may_borrow(peer, pool)
        schema = roster.schemas.get(request.type, b"") if is_lent else b""
        self._direct.send(peer, MessageType.SCHEMA, SchemaAnswer(request.type, schema), now, out)
