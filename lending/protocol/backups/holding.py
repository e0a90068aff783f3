"""Delays a queen's messages and archive writes until the backups have stored all earlier journal records.

This extends the "persist before send" rule to replication: a record counts as persisted once the backups have it. All
outgoing messages wait in a single queue and keep their order, so a lender only notices higher latency.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import msgspec

from lending.protocol.effects.archive_io import WriteArchive
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Wrapped
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MessageType

MAX_HELD = 10_000  # further messages are dropped, as on a full channel

Message = tuple[PeerId, MessageType, msgspec.Struct]


class ToLenders(Wrapped):
    """The borrower's outgoing transport to its lenders, which can hold messages until records are replicated.

    The `position` arguments are counts of the queen's changes. After this node has been replaced as queen, the
    transport sends only deletion requests, and only to the new queen.
    """

    def __init__(self, context: Context, inner: Direct) -> None:
        super().__init__(context, inner)
        self.holds = False  # True if this node is a queen with backups
        self.is_premature: Callable[[msgspec.Struct], bool] = lambda body: False  # its sender will repeat it
        self._new: list[Message] = []  # the messages of the current step
        self._messages: deque[tuple[int, Instant, Message]] = deque()  # with the position and time

    @property
    def has_new(self) -> bool:
        return bool(self._new)

    @property
    def is_empty(self) -> bool:
        return not (self._new or self._messages)

    @property
    def waiting_since(self) -> Instant | None:
        return self._messages[0][1] if self._messages else None

    def reaches(self, peer: PeerId) -> bool:
        return super().reaches(peer) and self._context.successors().get(self._context.me.peer) in (None, peer)

    def _may_send(self, peer: PeerId, kind: MessageType) -> bool:
        is_replaced = self._context.me.peer in self._context.successors()
        return self.reaches(peer) and (kind is MessageType.DELETE_COPIES or not is_replaced)

    def send(self, peer: PeerId, kind: MessageType, body: msgspec.Struct, now: Instant, out: Outbox) -> bool:
        if not self._may_send(peer, kind):
            return False
        if self.is_premature(body):
            return True
        if not self.holds:
            return super().send(peer, kind, body, now, out)
        if len(self._messages) < MAX_HELD:
            self._new.append((peer, kind, body))
        return True

    def hold_messages(self, position: int, now: Instant) -> None:
        """Hold this step's messages until the change at `position` is replicated."""
        self._messages += ((position, now, message) for message in self._new)
        self._new.clear()

    def release(self, position: int, now: Instant, out: Outbox) -> None:
        """Send the messages that were held for the changes up to `position`."""
        while self._messages and self._messages[0][0] <= position:
            peer, kind, body = self._messages.popleft()[2]
            if self._may_send(peer, kind):
                super().send(peer, kind, body, now, out)


class HeldArchiveWrite:
    """Keeps tasks and steps in the journal until the backups have them.

    A snapshot replaces a backup's open tasks at once, but whatever is archived follows in later parcels. If a task
    were archived before the backup knew that it had ended, a takeover between those parcels would lose it.
    """

    def __init__(self) -> None:
        self.waiting_since: Instant | None = None
        self._write: tuple[int, Instruct] | None = None  # with its position; the store writes one at a time

    def hold(self, position: int, now: Instant, out: Outbox) -> None:
        """Take the write out of this step, and hold it until the change at `position` is replicated."""
        for one in out.effects:
            if type(one) is Instruct and type(one.order) is WriteArchive and (one.order.tasks or one.order.effects):
                out.effects.remove(one)
                self._write, self.waiting_since = (position, one), now
                return

    def release(self, position: int, out: Outbox) -> None:
        if self._write is not None and self._write[0] <= position:
            out.add(self._write[1])
            self.discard()

    def discard(self) -> bool:
        """Forget the held write, and return True if there was one. The store repeats a write that has failed."""
        write, self._write, self.waiting_since = self._write, None, None
        return write is not None
