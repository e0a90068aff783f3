"""Remembers the members of the federations that this home was in before.

Their names go on meaning them (`mesh.protocol.core.names`), and work that needs one waits until it has followed.
A switch of federation writes the records.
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
    peer: str | None  # None: it had gone before the switch


class EarlierMembers(Service):
    """Keeps `Chain.earlier_names` and `Context.may_follow` current. It must come before the services of work."""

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
