"""Handles `relays/drop`: this swarm stops using a relay, and asks the other members to stop too.

The request is an entry in the swarm's own log, so offline members receive it later. `mesh.protocol.discovery.relays`
reads these entries.
"""

from __future__ import annotations

from collections.abc import Mapping

from crdt.ops import Op, OpKind
from mesh.protocol.commands import DropRelay, Failure, not_now
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.discovery.relays import DROPPED, Relays
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.signing import Signing
from mesh.protocol.replication.writer import Write, Writer
from wire.time import Instant

_UNKNOWN = "no relay with that name (HOST:PORT) or peer ID is in use. Relays in use"


class RelayDrops(Service):
    """Records in this swarm's log that it has dropped a relay."""

    def __init__(self, relays: Relays, signing: Signing, writer: Writer) -> None:
        self._relays = relays
        self._signing = signing
        self._writer = writer

    def commands(self) -> Mapping[type, OnCommand]:
        return {DropRelay: self._drop}

    def _drop(self, request_id: int, command: DropRelay, now: Instant, out: Outbox) -> None:
        known = self._relays.known()
        named = {relay.peer: relay for relay in known if command.relay in (relay.name, relay.peer)}
        if len(named) != 1:
            choices = ", ".join(dict.fromkeys(named or (relay.name for relay in known))) or "none"
            problem = "several relays have that name; specify one of these peer IDs" if named else _UNKNOWN
            out.reply(request_id, Failure.usage(f"{problem}: {choices}"))
        elif reason := self._signing.read_only_reason(now):
            out.reply(request_id, not_now("cannot drop the relay", reason))
        else:
            (relay,) = named.values()
            op = Op(collection=DROPPED, key=relay.peer, kind=OpKind.PUT, value=b"true", observed=())
            write = Write(
                op=op, request_id=request_id, replicated=False, on_written=lambda: self._relays.drop(relay, now)
            )
            self._writer.submit(write, out)
