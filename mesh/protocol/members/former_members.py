"""Notifies the services when a swarm has left or was expelled, so that they delete that swarm's data.

The notice is derived from the chain, so a node that was down receives it after catching up. A DEPARTED record
prevents the notice from being sent twice. The record is written only after all other services have handled the
notice. If the node crashes before then, the notice is sent again after the restart.

When this swarm itself leaves, all other swarms are treated as departed, because they can no longer ask this node to
delete their data.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec import Struct

from consensus.membership import Membership
from mesh.protocol.core.context import Context
from mesh.protocol.core.departures import departures
from mesh.protocol.core.notices import Departed
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Bytes16
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.time import Instant


class Handled(Struct, frozen=True, array_like=True):
    """The body of a DEPARTED record."""

    swarm: Bytes16
    gone: bool = True  # False: it is a member again
    may_return: bool = False  # it had only expired


class FormerMembers(Service):
    """Sends `Departed` notices. In the service list, it must follow every service that handles these notices."""

    name = "departed"

    def __init__(self, context: Context) -> None:
        self._context = context
        self._handled: dict[bytes, Handled] = {}
        self._seen: Membership | None = None

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {Departed: lambda one, now, out: self._save(Handled(one.swarm, may_return=one.may_return), out)}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.DEPARTED:
            self._note(cbor.decode_as(body, Handled))
        return kind is RecordKind.DEPARTED

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.DEPARTED, cbor.encode_struct(one)) for _, one in sorted(self._handled.items())]

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        membership = self._context.chain.state.membership
        if membership is self._seen:
            return
        self._seen = membership
        gone = {one.swarm: one for one in departures(self._context)}
        for swarm in sorted(membership.everyone):
            departed, handled = gone.get(swarm), self._handled.get(swarm)
            if departed and (handled is None or (handled.may_return and not departed.may_return)):
                out.notify(departed)
            elif handled and not departed:
                self._save(Handled(swarm, gone=False), out)

    def _save(self, handled: Handled, out: Outbox) -> None:
        self._note(handled)
        out.persist(RecordKind.DEPARTED, cbor.encode_struct(handled))

    def _note(self, handled: Handled) -> None:
        if handled.gone:
            self._handled[handled.swarm] = handled
        else:
            self._handled.pop(handled.swarm, None)
