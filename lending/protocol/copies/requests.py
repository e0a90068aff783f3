"""A borrower's deletion requests to lenders. Each is persisted, and resent until the lender confirms it.

A lender receives one request at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.costs.usage import DAY_MS, KEEP_DAYS
from lending.protocol.messages.senders import Sender, guarded
from lending.protocol.messages.task_messages import RESULT_S, CopiesDeleted, DeleteCopies
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.service import Inbound, Service
from mesh.protocol.core.timers import Call
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Natural
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import MessageType
from zenmesh.codes import Code, Coded

HERE = PeerId("")  # used in place of a lender, for the deletion from this node's own archive, chunks and journal
AGAIN = seconds(2)  # the initial delay before a request is resent; it doubles each time
LONGEST_PAUSE = seconds(600)
WARN_AFTER_MS = 60_000

DeletionStatus = Literal["deleted", "asked", "unreachable", "left"]


class Request(Struct, frozen=True, array_like=True):
    """The body of a REMOVAL record."""

    lender: PeerId
    swarm: str  # the lender's name at that time
    asked: DeleteCopies
    at_ms: Natural
    # The earlier lenders that confirmed the request and reported that the work had moved on.
    confirmed: tuple[PeerId, ...] = ()
    over: bool = False


class DeletionRequests(Service):
    """Stores pending deletion requests, and sends them to lenders.

    Nothing is sent while a local deletion (a request for `HERE`) is pending, so local data is always deleted first.
    """

    name = "removals"

    def __init__(self, context: Context, direct: Direct) -> None:
        self._context = context
        self._direct = direct
        self._open: dict[tuple[PeerId, bytes], Request] = {}  # the oldest first
        self.on_confirmed: Callable[[Request, Instant, Outbox], None] = lambda request, now, out: None

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {MessageType.COPIES_DELETED: Heard(CopiesDeleted, self._on_deleted)}
        parties = {Sender.ASKED: lambda peer, body: (peer, body.request) in self._open}
        return self._direct.table(guarded(self._context, heard, parties))

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.REMOVAL:
            self._put(cbor.decode_as(body, Request))
        return kind is RecordKind.REMOVAL

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.REMOVAL, cbor.encode_struct(request)) for request in self._open.values()]

    def begin(self, now: Instant, out: Outbox) -> None:
        self.send_all(now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._send(link.peer, AGAIN, now, out)

    def warnings(self, now: Instant) -> Iterator[str]:
        ages = ((one.swarm, self._context.wall_ms(now) - one.at_ms) for one in self.awaited())
        if names := dict.fromkeys(name for name, age in ages if WARN_AFTER_MS < age < RESULT_S * 1000):
            yield Coded(
                Code.COPIES_REMAIN,
                f"copies of removed tasks have not yet been deleted at {', '.join(names)}: this node will keep"
                " retrying",
            )

    def open(self) -> list[Request]:
        return list(self._open.values())

    def awaited(self) -> list[Request]:
        """Return the pending requests to lenders that are still members.

        Requests to former members are kept only in case the lender is reinstated.
        """
        return [one for one in self._open.values() if one.lender and self.status_of(one.lender) != "left"]

    def add(self, request: Request, out: Outbox) -> None:
        self._put(request)
        out.persist(RecordKind.REMOVAL, cbor.encode_struct(request))

    def close(self, request: Request, out: Outbox) -> None:
        self.add(replace(request, asked=DeleteCopies(request.asked.request, (), ()), over=True), out)

    def status_of(self, lender: PeerId) -> DeletionStatus:
        """Return "deleted" if a lender has confirmed all deletion requests, or else why they are pending."""
        if not any(peer == lender for peer, _ in self._open):
            return "deleted"
        if self._direct.reaches(lender):
            return "asked"
        return "unreachable" if self._context.swarm_of(lender) else "left"

    def send_all(self, now: Instant, out: Outbox) -> None:
        for lender in dict.fromkeys(peer for peer, _ in self._open if peer):
            self._send(lender, AGAIN, now, out)

    def _send(self, lender: PeerId, pause: Instant, now: Instant, out: Outbox) -> None:
        oldest_ms = self._context.wall_ms(now) - KEEP_DAYS * DAY_MS  # by then the lender's copies have expired
        for request in [one for one in self._open.values() if one.lender == lender]:
            if request.at_ms < oldest_ms and self._context.clock_agrees():
                self.close(request, out)
                continue
            if self.status_of(lender) == "unreachable":
                # In a large federation, most members are not directly connected.
                self._context.dialer.visit([lender], out)
            elif self.status_of(HERE) == "deleted":
                self._direct.send(lender, MessageType.DELETE_COPIES, request.asked, now, out)
            again: Call = partial(self._send, lender, min(2 * pause, LONGEST_PAUSE))
            self._context.timers.set((self.name, lender), now + pause, again)
            return

    def _on_deleted(self, peer: PeerId, deleted: CopiesDeleted, now: Instant, out: Outbox) -> None:
        context, request = self._context, self._open[peer, deleted.request]
        confirmed = (*request.confirmed, peer)
        others = [PeerId(one) for one in deleted.moved_to if one not in confirmed and context.swarm_of(PeerId(one))]
        for other in others:
            self.add(replace(request, lender=other, swarm=context.name_of_peer(other), confirmed=confirmed), out)
        self.close(request, out)
        for lender in (peer, *others):
            self._send(lender, AGAIN, now, out)
        self.on_confirmed(request, now, out)

    def _put(self, request: Request) -> None:
        if request.over:
            self._open.pop((request.lender, request.asked.request), None)
        else:
            self._open[request.lender, request.asked.request] = request
