"""Combines the small messages about shared tasks that one round of the node loop sends to the same node.

Encoding, queueing and dispatching a message costs more than handling most of them, so a busy fleet pays that once per
bundle. A bundle is sent by a timer that is due immediately, so no message waits for a later one. The first message of
a burst is sent by itself, so that a single task does not pay for that timer.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from functools import partial

from msgspec import Struct

from lending.protocol.shared.calls.messages import SharedCall, SharedReply
from lending.protocol.shared.messages import BUNDLED, FleetBundle, FleetEnvelope
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.outbox import Outbox
from wire.errors import ProtocolViolation, RemoteError
from wire.ids import PeerId
from wire.time import MILLISECOND, Instant
from wire.types import KIB, MAX_BUNDLED, MessageType

MAX_CONTENT = 16 * KIB  # a larger message is sent by itself
BURST_GAP = MILLISECOND // 2  # the most time between two messages of one type in a burst

_Messages = deque[tuple[MessageType, Struct]]


class _Unhandled(Struct, frozen=True):
    """A notice with the remaining messages of a bundle."""

    peer: PeerId
    messages: _Messages


class Bundling(Direct, Service):
    """A `Direct` that sends bundles, and the service that receives them."""

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._open: dict[PeerId, _Messages] = {}
        self._burst_ends: dict[MessageType, Instant] = dict.fromkeys(BUNDLED, 0)
        self._is_stopping = False  # no timer will run

    def send(self, peer: PeerId, kind: MessageType, body: Struct, now: Instant, out: Outbox) -> bool:
        if not (
            kind in BUNDLED and self._is_busy(peer, kind, now) and _is_small(body) and self._can_bundle_for(peer)
        ):
            if peer in self._open:
                self._close(peer, now, out)
            return super().send(peer, kind, body, now, out)
        messages = self._open.get(peer) or self._open_bundle(peer, now)
        messages.append((kind, body))
        if len(messages) == MAX_BUNDLED:
            self._close(peer, now, out)
        return True

    def _is_busy(self, peer: PeerId, kind: MessageType, now: Instant) -> bool:
        """Record a message, and return whether to bundle it. A message to this node needs a timer anyway."""
        ends, self._burst_ends[kind] = self._burst_ends[kind], now + BURST_GAP
        return now < ends or peer in self._open or peer == self._context.me.peer

    def _can_bundle_for(self, peer: PeerId) -> bool:
        return not self._is_stopping and super().reaches(peer)

    def _open_bundle(self, peer: PeerId, now: Instant) -> _Messages:
        messages = self._open[peer] = deque()
        if peer == self._context.me.peer:  # due when `Direct` would deliver the first message, which keeps the order
            self._context.timers.set(("bundle", next(self._numbers)), now + 1, partial(self._receive_own, messages))
        else:
            self._context.timers.set(("bundle", peer), now, partial(self._close, peer))
        return messages

    def _close(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        messages = self._open.pop(peer, None)
        if messages is None or peer == self._context.me.peer:
            return
        if len(messages) == 1:
            super().send(peer, *messages[0], now, out)
            return
        groups: dict[MessageType, list[Struct]] = {kind: [] for kind in BUNDLED}
        for kind, body in messages:
            groups[kind].append(body)
        bundle = FleetBundle(len(messages), *map(tuple, groups.values()))  # type: ignore[arg-type]
        super().send(peer, MessageType.FLEET_BUNDLE, bundle, now, out)

    def stop(self, now: Instant, out: Outbox) -> None:
        self._is_stopping = True
        for peer in list(self._open):
            self._close(peer, now, out)

    # receiving

    def messages(self) -> Mapping[MessageType, Inbound]:
        return self.table({MessageType.FLEET_BUNDLE: Heard(FleetBundle, self._on_bundle)})

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {_Unhandled: self._handle}

    def _on_bundle(self, peer: PeerId, bundle: FleetBundle, now: Instant, out: Outbox) -> None:
        if len(messages := deque(bundle.messages())) != bundle.count:
            raise ProtocolViolation(f"FLEET_BUNDLE declares {bundle.count} messages, but contains {len(messages)}")
        self._handle(_Unhandled(peer, messages), now, out)

    def _receive_own(self, messages: _Messages, now: Instant, out: Outbox) -> None:
        if self._open.get(me := self._context.me.peer) is messages:
            del self._open[me]
        self._handle(_Unhandled(me, messages), now, out)

    def _handle(self, rest: _Unhandled, now: Instant, out: Outbox) -> None:
        """Handle the messages in order. The node delivers all notices that one causes before the next is handled."""
        while rest.messages and not (out.notices or out.grew):
            kind, body = rest.messages.popleft()
            try:
                self._local[kind](rest.peer, body, now, out)
            except RemoteError as error:
                out.blame(rest.peer, error.offence, error.detail)
        if rest.messages:
            out.notify(rest)


def _is_small(body: Struct) -> bool:
    """Whether a message is certain to fit a bundle. The text of a failure may have to be shortened first."""
    if isinstance(body, FleetEnvelope):
        return len(body.payload) <= MAX_CONTENT
    if isinstance(body, SharedCall):
        return len(body.body) <= MAX_CONTENT
    return isinstance(body, SharedReply) and len(body.part) <= MAX_CONTENT and not body.failure
