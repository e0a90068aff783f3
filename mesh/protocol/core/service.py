"""Services: the parts of a node. Each is a state machine with one job.

A service declares what it handles and stores, and `Node` dispatches to services generically. Adding a message, a
command or a durable record to a service requires three things: its code (a `MessageType`, a `RecordKind`, or an
`@operation` class), its typed body, and an entry in the service's handler table.

    class AddressQuery(Service):
        def messages(self):
            return {MessageType.SEEK: Inbound(Seek, self.on_seek)}

Services get time and randomness as arguments or from `Context`, and set timers (`mesh.protocol.core.timers`) instead
of being polled. A service directly calls only the services that were passed to it (`mesh.protocol.node.services`). It
reaches all other services through notices (`mesh.protocol.core.notices`). No service has a reference to the node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

import msgspec

from mesh.protocol.commands import Outcome
from mesh.protocol.effects import RecordKind, SaveFile
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.time import Instant
from wire.types import MessageType


class Inbound(NamedTuple):
    """The body type and handler for a message on a link. If the body type is `bytes`, the body is not decoded.

    The sender is a member, unless the message's `REGISTRY` entry allows non-members. The handler may raise
    RemoteError to penalize the peer, in which case it must not have changed any state.
    """

    body: type[msgspec.Struct] | type[bytes]
    handle: Callable[[Link, Any, Instant, Outbox], None]


class Gossip(NamedTuple):
    """The handlers for a signed message that any peer may forward, by gossip or on a link.

    `verify` returns True if the message may be relayed, or False if this node cannot verify it yet. `handle`
    processes the message. Both raise RemoteError if the message is forged.
    """

    verify: Callable[[bytes], bool]
    handle: Callable[[bytes, Instant, Outbox], None]


# (request ID, operation, ...); responds with a `Reply`, now or later.
OnCommand = Callable[[int, Any, Instant, Outbox], None]
OnNotice = Callable[[Any, Instant, Outbox], None]


def reply_immediately(answer: Callable[[Any, Instant, Outbox], Outcome]) -> OnCommand:
    """Wrap `answer` as a command handler that replies immediately."""
    return lambda request_id, operation, now, out: out.reply(request_id, answer(operation, now, out))


class Service:
    """The base class of all services. By default a service handles nothing and stores nothing."""

    name = ""  # the name of its snapshot on disk; empty if it stores nothing
    only_kind: RecordKind | None = None  # all its records are of this kind, and its snapshot does not repeat it
    is_journaled = True  # otherwise it stores each change with `save_snapshot`

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {}

    def gossip(self) -> Mapping[MessageType, Gossip]:
        """Return the service's gossip handlers.

        They also handle messages that arrive on a link, unless `messages` has a handler for the same type.
        """
        return {}

    def commands(self) -> Mapping[type, OnCommand]:
        """Return the service's handlers for local commands, by the class of the operation."""
        return {}

    def notices(self) -> Mapping[type[msgspec.Struct], OnNotice]:
        """Return the service's handlers for runtime events, for `Notice` bodies, and for other services' notices."""
        return {}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        """Load one record from disk. Records arrive in the order in which they were written.

        Return False if the record belongs to another service. Raises RemoteError if it is invalid.
        """
        return False

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        """Return the records that `restore` needs after a compaction."""
        return ()

    def encode_snapshot(self, records: Iterable[tuple[RecordKind, bytes]]) -> bytes:
        return cbor.encode([body if self.only_kind else [int(kind), body] for kind, body in records])

    def save_snapshot(self, out: Outbox) -> None:
        """Durably replace the service's snapshot, as an alternative to journal records for a small state.

        After a rollback, the previous release ignores an unknown snapshot, but reports unknown records as damage.
        """
        out.add(SaveFile(name=self.name, data=self.encode_snapshot(self.records())))

    def begin(self, now: Instant, out: Outbox) -> None:
        """Called when the node starts, after all records have been restored from disk.

        When a backup node takes over as queen, `restore` and `begin` are called again on its borrower services.
        """

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Called when a link to another member is established."""

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Called when the link to a member is lost, or its peer is no longer a member."""

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Called after new blocks are appended to the chain. They may have changed members, terms or policies."""

    def end_step(self, now: Instant, out: Outbox) -> None:
        """Called after each event, and after the timers that were due together.

        This hook runs very often, so use a notice or a timer instead where possible.
        """

    def stop(self, now: Instant, out: Outbox) -> None:
        """Called when the node shuts down cleanly."""

    def status(self, now: Instant) -> Mapping[str, object]:
        """Return the service's fields for `zenmesh status`. Objects with the same name are merged across services."""
        return {}

    def warnings(self, now: Instant) -> Iterable[str]:
        """Return warnings for the operator, one sentence each."""
        return ()

    def workload(self) -> Mapping[str, int]:
        """Return counts of tasks, agents and tokens.

        The counts appear in the `work` field of `status`, in metrics and in member reports.
        """
        return {}
