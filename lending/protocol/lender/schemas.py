"""Stores the pools' schemas, and sends each to the members that may borrow from the pool."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec import Struct

from lending.protocol.effects.agent_io import SchemaDeployed
from lending.protocol.lender.state import LenderState
from lending.protocol.messages.senders import guarded
from lending.protocol.schemas import SchemaAnswer, SchemaRequest
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MessageType


class OwnSchemas(Service):
    """Answers SCHEMA_REQUEST, and handles the SCHEMA records."""

    name = "schemas"

    def __init__(self, context: Context, direct: Direct, lender: LenderState) -> None:
        self._context = context
        self._direct = direct
        self._lender = lender

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {MessageType.SCHEMA_REQUEST: Heard(SchemaRequest, self._on_request)}
        return self._direct.table(guarded(self._context, heard, {}))

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {SchemaDeployed: self._on_deployed}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.SCHEMA:
            self._lender.roster.schemas.restore(body)
        return kind is RecordKind.SCHEMA

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return self._lender.roster.schemas.records()

    def _on_deployed(self, notice: SchemaDeployed, now: Instant, out: Outbox) -> None:
        if self._lender.roster.declare(notice.type, notice.schema, notice.revision, out):
            self._lender.offers.publish(now, out)

    def _on_request(self, peer: PeerId, request: SchemaRequest, now: Instant, out: Outbox) -> None:
        roster = self._lender.roster
        pool = roster.pools.get(request.type)
        is_lent = pool is not None and self._lender.entitlement.may_use(peer, pool)
        schema = (is_lent and roster.schemas.current(request.type)) or b""
        self._direct.send(peer, MessageType.SCHEMA, SchemaAnswer(request.type, schema), now, out)
