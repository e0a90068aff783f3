"""Services: machines of a node that register themselves.

A service says what it answers and what it keeps; `Node` is a loop over them and knows none by name. To add a message,
a command or a durable record to a service takes three places: its code (`MessageType` with its row in `REGISTRY`, or
`RecordKind`, or an `@operation` class), its typed body, and its handler in the table of the service.

    class Lending(Service):
        name = "lending"

        def messages(self):
            return {MessageType.LEASE_REQUEST: Inbound(LeaseRequest, self._on_request)}

Services get time and randomness as arguments or from `Context`, and set timers (`mesh.protocol.core.timers`) instead
of being polled. Two services that need each other meet through a small protocol of their own, handed in where they
are made (`mesh.protocol.node.services`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

import msgspec

from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.time import Instant
from wire.types import MessageType


class Inbound(NamedTuple):
    """A message that a service understands: the type of its body, and who handles it. `handle` gets the link of a
    member, never a stranger's. It may raise RemoteError, which blames the peer; then it must have changed nothing."""

    body: type[msgspec.Struct]
    handle: Callable[[Link, Any, Instant, Outbox], None]


OnCommand = Callable[[int, Any, Instant, Outbox], None]  # request id, operation; answers by a `Reply`, now or later
OnNotice = Callable[[Any, Instant, Outbox], None]


class Service:
    """The base of all services: it answers nothing and keeps nothing."""

    name = ""  # of its snapshot on disk

    def messages(self) -> Mapping[MessageType, Inbound]:
        """What other members may send it."""
        return {}

    def commands(self) -> Mapping[type, OnCommand]:
        """What local users may ask of it, by the class of the operation."""
        return {}

    def notices(self) -> Mapping[type[msgspec.Struct], OnNotice]:
        """What the interpreter tells it: the bodies of `Notice` events."""
        return {}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        """Take a record from disk, in the order of writing; False when it is not of this service. Raises RemoteError
        when it cannot be read."""
        return False

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        """All that `restore` needs, when the journal written so far is dropped."""
        return ()

    def begin(self, now: Instant, out: Outbox) -> None:
        """The node starts; everything from disk was restored."""

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """A link to another member is established."""

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        """The link to a member is gone."""

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Blocks were decided: members, terms or policies may have changed."""

    def status(self, now: Instant) -> Mapping[str, object]:
        """Its fields of `zenmesh status`."""
        return {}

    def warnings(self, now: Instant) -> Iterable[str]:
        """What the operator should look at, one sentence each."""
        return ()

    def workload(self) -> Mapping[str, int]:
        """Its counts of tasks, agents and tokens: for `work` in `status`, for metrics, and for members that ask."""
        return {}
