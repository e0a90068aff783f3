"""Remembers the members of the federations that this home belonged to before.

The names of those swarms still resolve to their IDs (`mesh.protocol.core.names`). Work that requires one of those
swarms waits until that swarm has joined the new federation. The records are written when the home switches
federations.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Bytes16
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.ids import PeerId, SwarmId
from wire.time import Instant


class EarlierMember(Struct, frozen=True, array_like=True):
    """The body of an EARLIER_MEMBER record."""

    swarm: Bytes16
    name: str
    peer: str | None  # None if it had left before the switch


class EarlierMembers(Service):
    """Tracks the members of this home's earlier federations, and whether each has joined the current federation.

    This service maintains `Chain.earlier_names` and `Context.may_follow`. It must precede the work services in the
    node's service list.
    """

    name = "earlier-members"

    def __init__(self, context: Context) -> None:
        self._context = context
        self._members: dict[SwarmId, EarlierMember] = {}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.EARLIER_MEMBER:
            member = cbor.decode_as(body, EarlierMember)
            self._members[SwarmId(member.swarm)] = member
            self._context.chain.earlier_names[SwarmId(member.swarm)] = member.name
        return kind is RecordKind.EARLIER_MEMBER

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.EARLIER_MEMBER, cbor.encode_struct(member)) for member in self._members.values()]

    def begin(self, now: Instant, out: Outbox) -> None:
        self.chain_grew(now, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        joined = self._context.chain.state.membership.everyone
        self._context.may_follow = {
            PeerId(member.peer): swarm
            for swarm, member in self._members.items()
            if member.peer and swarm not in joined
        }
