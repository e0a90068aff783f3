"""Keeps the two ends of a link in agreement about the state that each has declared to the other.

A *declaration* is a message that replaces the previous one of its type, and is sent only when its content changes:
for example, the agents that a lender offers. A lost declaration would leave the receiver out of date indefinitely, so
both ends keep the latest one of each type for as long as the link exists:

- The receiver keeps a declaration even if its chain does not list the sender yet, and applies it when the link is
  established.
- Each PING and PONG carries a checksum of the declarations that its sender has received. If that differs from the
  checksum of what the other end sent, that end sends its declarations again.
"""

from __future__ import annotations

import zlib
from dataclasses import dataclass, field

from mesh.protocol.messages import Ping
from wire import cbor
from wire.time import Instant, seconds
from wire.types import MessageType

DECLARATIONS = (MessageType.RELAYS, MessageType.AGENT_OFFERS, MessageType.MOVE_OFFERS)  # in the order of their codes
FIRST_PAUSE = seconds(2)  # between two repairs; it doubles while the checksums differ
LONGEST_PAUSE = seconds(30)
_NOTHING = cbor.encode([[]])  # each type's first field is a list, and its other fields are optional


@dataclass(slots=True)
class Declarations:
    """The payloads of the latest declarations on one link, in both directions."""

    sent: dict[MessageType, bytes] = field(default_factory=dict)
    received: dict[MessageType, bytes] = field(default_factory=dict)
    _pause: int = FIRST_PAUSE
    _next_repair: Instant = 0

    def checksum(self) -> int:
        """Return the checksum of the received declarations, for a PING or PONG."""
        return _checksum(self.received)

    def repair(self, probe: Ping, now: Instant) -> dict[MessageType, bytes]:
        """Compare the peer's PING or PONG with what was sent, and return the declarations to send again."""
        if probe.declarations in (None, _checksum(self.sent)):
            self._pause = FIRST_PAUSE
            return {}
        if now < self._next_repair:
            return {}
        self._next_repair, self._pause = now + self._pause, min(2 * self._pause, LONGEST_PAUSE)
        # The peer may still have a declaration from before this node restarted.
        self.sent = dict.fromkeys(DECLARATIONS, _NOTHING) | self.sent
        return self.sent


def _checksum(payloads: dict[MessageType, bytes]) -> int:
    return zlib.crc32(b"".join(payloads.get(kind, b"") for kind in DECLARATIONS))
