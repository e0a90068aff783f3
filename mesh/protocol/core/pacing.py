"""Rate-limits direct messages to nodes that run the first zenmesh release, which advertises no features.

These nodes ban any member that keeps sending more than 500 messages per second. Without this module, a batch of short
tasks would exceed that rate.
"""

from __future__ import annotations

from mesh.protocol.core.context import Context
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.ids import PeerId
from wire.time import SECOND, Instant
from wire.types import KIB, Channel, MessageType

GAP = SECOND // 400  # between two messages; the rest of the 500 is for other services
UNIT = 64 * KIB  # each full `UNIT` of payload counts as one more message
BURST = 2 * SECOND  # an idle sender accumulates up to this much sending time as burst capacity
MAX_DELAY = 2 * SECOND  # messages that would wait longer are dropped, as on a full channel


class Pacing:
    """Delays messages to enforce the rate limit, preserving their order."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._last: dict[PeerId, Instant] = {}  # the send time of the last message

    def send(self, link: Link, kind: MessageType, payload: bytes, now: Instant, out: Outbox) -> None:
        """Send a message as soon as the rate limit allows.

        The message is dropped if the delay would exceed `MAX_DELAY`, or if the link closes before the message is
        sent.
        """
        peer, timers = link.peer, self._context.timers
        last = self._last.get(peer, now - BURST)
        turn = max(last, now - BURST) + GAP * (1 + len(payload) // UNIT)
        if turn > now + MAX_DELAY:
            return

        def send(then: Instant, late: Outbox) -> None:
            if self._context.links.get(peer) is link:
                late.send(peer, Channel.MESH, kind, payload)

        self._last[peer] = turn
        if turn > now or timers.when(("paced", peer, last)) is not None:
            timers.set(("paced", peer, turn), max(turn, now + 1), send)
        else:
            send(now, out)
