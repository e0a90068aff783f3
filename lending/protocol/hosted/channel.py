"""Delivers a caller's requests to one owner: a few at a time, and again until each is answered."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import count

from lending.protocol.hosted.forwarding import OutgoingMessages
from lending.protocol.hosted.messages import Blockage, HostedRequest
from lending.protocol.transfers.files import Files
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.ids import PeerId, SwarmId
from wire.time import Instant, seconds
from wire.types import MIB, MessageType

WINDOW = 128  # unanswered requests
WINDOW_BYTES = 2 * MIB
REPEAT_AFTER = seconds(3)


@dataclass(slots=True, eq=False)
class Call:
    """One request of this node that the owner has not finished."""

    id: bytes
    task: str
    run: str
    key: str
    owner: SwarmId
    messages: OutgoingMessages
    is_accepted: bool = False
    is_cancelled: bool = False
    seen: int = 0  # the version of the latest report
    questions: tuple[str, ...] = ()  # that the owner has asked, and has not received an answer to
    answering: tuple[str, ...] = ()  # those whose answers the unanswered request carries
    reason: str = ""  # why the owner has postponed it
    lost: bytes | None = None  # the ID of a request that blocks its session, and that this node does not know
    blockage: Blockage | None = None  # as last reported
    offer: tuple[bytes, PeerId] | None = None  # its files, and the node that may fetch them


@dataclass(slots=True)
class _Sent:
    number: int
    at: Instant
    size: int


class Channel:
    """The calls to one owner. `build` receives a call and a number for its request, and may raise StoreError."""

    def __init__(
        self,
        context: Context,
        direct: Direct,
        files: Files,
        owner: SwarmId,
        build: Callable[[Call, int, Instant], HostedRequest],
    ) -> None:
        self._files = files
        self._context = context
        self._direct = direct
        self._owner = owner
        self._build = build
        self.calls: dict[bytes, Call] = {}
        self.token = b""
        self._node: PeerId | None = None  # that the calls were last sent to
        self._due: dict[Call, None] = {}
        self._unanswered: dict[Call, _Sent] = {}
        self._postponed: dict[Call, None] = {}
        self._size = 0  # of the unanswered requests
        self._window = WINDOW  # for new requests
        self._numbers = count(1 + context.rng.randbelow(1 << 48))  # an answer may be meant for an earlier queen

    @property
    def peer(self) -> PeerId | None:
        """The owner's current queen, or None if the owner is not a member."""
        member = self._context.chain.member(self._owner)
        return None if member is None else member.peer

    @property
    def is_reachable(self) -> bool:
        peer = self.peer
        return peer is not None and self._direct.reaches(peer)

    @property
    def has_room(self) -> bool:
        """Whether a new request would be sent immediately. Until then, its task remains free to go elsewhere."""
        pending = len(self._due) + len(self._unanswered)
        return self.is_reachable and pending < self._window and self._size < WINDOW_BYTES

    def slow_down(self) -> None:
        """Send one new request at a time after a refusal, and one more for each answer. Each costs disk writes."""
        self._window = 1

    def send(self, call: Call, now: Instant) -> None:
        """Send the call's current state soon. Answers to its earlier requests no longer count."""
        self._stop_waiting(call)
        self.calls[call.id], self._due[call] = call, None
        self._plan_flush(now)

    def send_all(self, now: Instant) -> None:
        for call in list(self.calls.values()):
            self.send(call, now)

    def follow_queen(self, now: Instant) -> None:
        """Repeat all requests if the owner has a new queen."""
        if self._node not in (None, self.peer):
            self._node = None
            self.send_all(now)

    def postpone(self, call: Call, now: Instant) -> None:
        self._postponed[call] = None
        self._plan_repeat(now)

    def close(self, call: Call) -> None:
        self._stop_waiting(call)
        self._due.pop(call, None)
        self.calls.pop(call.id, None)
        self._offer(call, None)

    def _offer(self, call: Call, offer: tuple[bytes, PeerId] | None) -> None:
        if offer is not None:
            self._files.offer(*offer)
        if call.offer is not None:
            self._files.withdraw(*call.offer, arrived=False)
        call.offer = offer

    def take_answer(self, call: Call, number: int, now: Instant) -> bool:
        """Return True if `number` is that of the call's latest request, which is then no longer repeated."""
        if (sent := self._unanswered.get(call)) is None or sent.number != number:
            return False
        self._stop_waiting(call)
        self._window = min(WINDOW, self._window + 1)
        if self._due:
            self._plan_flush(now)
        return True

    def _stop_waiting(self, call: Call) -> None:
        self._postponed.pop(call, None)
        if (sent := self._unanswered.pop(call, None)) is not None:
            self._size -= sent.size

    def _plan_flush(self, now: Instant) -> None:
        if self._context.timers.when(name := ("send hosted", self._owner)) is None:
            self._context.timers.set(name, now + 1, self._flush)

    def _plan_repeat(self, now: Instant) -> None:
        if self._context.timers.when(name := ("repeat hosted", self._owner)) is None:
            self._context.timers.set(name, now + REPEAT_AFTER, self._repeat)

    def _flush(self, now: Instant, out: Outbox) -> None:
        peer = self.peer if self.is_reachable else None
        while peer and self._due and len(self._unanswered) < WINDOW and self._size < WINDOW_BYTES:
            del self._due[call := next(iter(self._due))]
            sent = self._unanswered[call] = _Sent(next(self._numbers), now, 0)
            with suppress(StoreError):
                request = self._build(call, sent.number, now)
                sent.size, self._node = request.size, peer
                self._offer(call, (request.work.files, peer) if request.work and request.work.files else None)
                self._direct.send(peer, MessageType.HOSTED_REQUEST, request, now, out)
            self._size += sent.size
        if self._due or self._unanswered:
            self._plan_repeat(now)

    def _repeat(self, now: Instant, out: Outbox) -> None:
        overdue = [call for call, sent in self._unanswered.items() if now - sent.at >= REPEAT_AFTER]
        for call in (*overdue, *self._postponed):
            self.send(call, now)
        if self._due and (peer := self.peer) is not None and not self._direct.reaches(peer):
            self._context.dialer.visit([peer], out)  # in a large federation, not all members stay connected
        self._flush(now, out)
