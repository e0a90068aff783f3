"""Copies the archive of finished shared tasks to a voter that needs trimmed entries, or whose own is damaged.

The receiver asks for one page at a time, and stores it before asking for the next. Its own archive stays intact until
the last page arrives. The sender reads from a snapshot, so it keeps applying the log in the meantime.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial

from lending.protocol.effects.archive_io import ArchiveWritten
from lending.protocol.shared.archive_io import ArchiveExport, CopiedPage, SharedTaskArchive
from lending.protocol.shared.messages import PAGE_BYTES, ArchivePage, ArchiveRequest
from lending.protocol.shared.replica import ArchiveReplica
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Inbound, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.shared_log.interface import Fetched
from mesh.protocol.shared_log.service import SharedLog
from wire.errors import StoreError
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import Channel, MessageType

ASK_AGAIN = seconds(2)
MAX_ASKS = 8  # for one page
MAX_FIRST_ASKS = 2  # in a repair, before the next voter is asked: one whose archive is damaged does not answer
KEEP_EXPORT = seconds(30)  # after the last request


@dataclass(slots=True)
class _Outgoing:
    export: ArchiveExport
    last: ArchivePage


@dataclass(slots=True)
class _Incoming:
    peer: PeerId
    position: int  # the lowest that is acceptable
    done: Fetched
    asked: ArchiveRequest
    is_storing: bool = False
    has_stored: bool = False


class ArchiveCopies(Service):
    """Fetches the archive from another voter, and serves it to other voters."""

    def __init__(self, context: Context, log: SharedLog, archive: SharedTaskArchive, replica: ArchiveReplica) -> None:
        self._context = context
        self._log = log
        self._archive = archive
        self._replica = replica
        self._outgoing: dict[PeerId, _Outgoing] = {}
        self._incoming: _Incoming | None = None
        self.stored_at: Instant | None = None  # when a page was last stored

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {
            MessageType.ARCHIVE_REQUEST: Inbound(ArchiveRequest, self._on_request),
            MessageType.ARCHIVE_PAGE: Inbound(ArchivePage, self._on_page),
        }

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._close(link.peer)
        if self._incoming is not None and self._incoming.peer == link.peer:
            self._finish(now, out)

    def stop(self, now: Instant, out: Outbox) -> None:
        for peer in list(self._outgoing):
            self._close(peer)

    # receiving

    @property
    def is_fetching(self) -> bool:
        return self._incoming is not None

    def fetch(self, peer: PeerId, position: int, done: Fetched, now: Instant, out: Outbox) -> None:
        """Copy the archive of `peer`. Later, tell `done` whether this node has an intact archive at `position`."""
        self._finish(now, out)
        self._incoming = _Incoming(peer, position, done, self._first_request())
        asks = MAX_FIRST_ASKS if self._archive.damage else MAX_ASKS
        self._context.timers.set("archive copy", now + 1, partial(self._ask, self._incoming, asks))

    def _first_request(self) -> ArchiveRequest:
        return ArchiveRequest(self._context.rng.bytes(16), 0)

    def _has(self, position: int) -> bool:
        return self._replica.position >= position and not self._archive.damage

    def _ask(self, incoming: _Incoming, asks_left: int, now: Instant, out: Outbox) -> None:
        if not asks_left or self._has(incoming.position):
            self._finish(now, out)
            return
        out.send(incoming.peer, Channel.MESH, MessageType.ARCHIVE_REQUEST, incoming.asked)
        self._context.timers.set("archive copy", now + ASK_AGAIN, partial(self._ask, incoming, asks_left - 1))

    def _on_page(self, link: Link, page: ArchivePage, now: Instant, out: Outbox) -> None:
        incoming, is_last = self._incoming, len(page.data) < PAGE_BYTES
        if incoming is None or incoming.is_storing or link.peer != incoming.peer:
            return
        if ArchiveRequest(page.copy, page.page) != incoming.asked or page.position < incoming.position:
            return
        if self._archive.damage:
            self._replica.pause()
            if self._replica.is_beyond(page.position):  # the sender will have caught up by the next request
                incoming.asked = self._first_request()
                return

        def stored(written: ArchiveWritten, then: Instant, late: Outbox) -> None:
            if incoming is self._incoming:
                incoming.asked, incoming.is_storing = ArchiveRequest(page.copy, page.page + 1), False
                self.stored_at = self.stored_at if written.error else then
                self._ask(incoming, 0 if is_last or written.error else MAX_ASKS, then, late)

        incoming.is_storing = incoming.has_stored = True
        self._context.timers.cancel("archive copy")
        copied = CopiedPage(number=page.page, data=page.data, is_last=is_last)
        self._replica.store_page(page.position, copied, stored, now, out)

    def _finish(self, now: Instant, out: Outbox) -> None:
        incoming, self._incoming = self._incoming, None
        self._context.timers.cancel("archive copy")
        if incoming is None:
            return
        if incoming.has_stored:  # an abandoned copy must not preserve tasks that are removed later
            self._replica.discard_copy(now, out)
        self._replica.resume(now, out)
        incoming.done(self._has(incoming.position), now, out)

    # sending

    def _on_request(self, link: Link, request: ArchiveRequest, now: Instant, out: Outbox) -> None:
        if not (self._log.is_replica(link) and self._replica.position) or self._archive.damage:
            return
        try:
            page = self._read_page(link.peer, request)
        except StoreError:
            page = None
        if page is None:
            self._close(link.peer)
            return
        self._log.keep_after(link.peer, page.position)
        out.send(link.peer, Channel.MESH, MessageType.ARCHIVE_PAGE, page)
        self._context.timers.set(("archive export", link.peer), now + KEEP_EXPORT, lambda *_: self._close(link.peer))

    def _read_page(self, peer: PeerId, request: ArchiveRequest) -> ArchivePage | None:
        """Return the requested page, or None unless it is the first, the latest or the next. Raises StoreError."""
        outgoing = self._outgoing.get(peer)
        if outgoing is None or outgoing.last.copy != request.copy:
            if request.page:
                return None
            self._close(peer)
            export = self._archive.export(self._context.federation)
            outgoing = self._outgoing[peer] = _Outgoing(export, ArchivePage(request.copy, -1, export.position, b""))
        if request.page == outgoing.last.page + 1:
            data = outgoing.export.read(PAGE_BYTES)
            outgoing.last = ArchivePage(request.copy, request.page, outgoing.export.position, data)
            if len(data) < PAGE_BYTES:
                outgoing.export.close()  # an open export delays the erasure of removed tasks
        return outgoing.last if request.page == outgoing.last.page else None

    def _close(self, peer: PeerId) -> None:
        if (outgoing := self._outgoing.pop(peer, None)) is not None:
            outgoing.export.close()
