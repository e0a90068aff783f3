"""Collects the effects of one step of a node, with helpers for the common effects.

An `Outbox` is created for each step. The services append effects to it in the order in which the
interpreter must execute them.
"""

from __future__ import annotations

import msgspec

from mesh.protocol.commands import Operation, Outcome
from mesh.protocol.effects import Disconnect, Effect, Excuse, Persist, RecordKind, Reply, Send, Trace
from mesh.protocol.trace import TraceKind, TraceRecord
from wire import cbor
from wire.errors import Offence
from wire.frame import pack_message
from wire.ids import PeerId
from wire.types import Channel, MessageType


def pack(kind: MessageType, body: msgspec.Struct | bytes) -> bytes:
    """Encode a message of type `kind`. `body` is a struct, or its encoding."""
    return pack_message(kind, body if isinstance(body, bytes) else cbor.encode_struct(body))


class Outbox:
    """Collects a step's effects in execution order, and the offences to penalize at the end of the step."""

    __slots__ = ("blamed", "effects", "grew", "notices", "request")

    def __init__(self) -> None:
        self.effects: list[Effect] = []
        self.blamed: list[tuple[PeerId | None, Offence, str]] = []
        self.grew = False  # the chain grew: the node calls `chain_grew` of all services
        self.notices: list[msgspec.Struct] = []
        self.request: tuple[int, Operation] | None = None  # the command that this step handles, with its ID

    def add(self, effect: Effect) -> None:
        self.effects.append(effect)

    def extend(self, other: Outbox) -> None:
        self.effects += other.effects
        self.blamed += other.blamed
        self.notices += other.notices
        self.grew |= other.grew

    def notify(self, notice: msgspec.Struct) -> None:
        """Queue a notice for the other services of this node. The notice is delivered later in this step."""
        self.notices.append(notice)

    def reply(self, request_id: int, outcome: Outcome) -> None:
        self.effects.append(Reply(request_id=request_id, outcome=outcome))

    def send(self, peer: PeerId, channel: Channel, kind: MessageType, body: msgspec.Struct | bytes) -> None:
        self.effects.append(Send(peer=peer, channel=channel, message=pack(kind, body)))

    def persist(self, kind: RecordKind, body: bytes) -> None:
        self.effects.append(Persist(kind=kind, body=body))

    def disconnect(self, peer: PeerId, reason: str, excuse: Excuse | None = None) -> None:
        self.effects.append(Disconnect(peer=peer, reason=reason, excuse=excuse))

    def blame(self, peer: PeerId | None, offence: Offence, detail: str) -> None:
        """Penalize `peer` for an offence and continue. A handler that cannot continue raises RemoteError instead."""
        self.blamed.append((peer, offence, detail))

    def trace(self, kind: TraceKind, **fields: str | int | bool | None) -> None:
        self.effects.append(Trace(record=TraceRecord(kind=kind, fields=fields)))
