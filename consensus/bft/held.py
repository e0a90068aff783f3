"""A bounded buffer for consensus messages that arrive too early.

A message is too early if its view has not started yet, or if it depends on blocks that this replica lacks.
"""

from __future__ import annotations

from collections import deque

from wire.ids import SwarmId
from wire.types import MessageType

MAX_BYTES = 1024 * 1024  # per sender
MAX_MESSAGES = 64  # per sender

Kept = tuple[SwarmId, MessageType, bytes]


class Held:
    """Buffers the most recent early messages from each sender."""

    def __init__(self) -> None:
        self._kept: dict[SwarmId, deque[tuple[MessageType, bytes]]] = {}

    def add(self, sender: SwarmId, kind: MessageType, body: bytes) -> None:
        """Buffer a message unless it is a duplicate.

        If the sender exceeds a limit, drop that sender's oldest messages.
        """
        queue = self._kept.setdefault(sender, deque(maxlen=MAX_MESSAGES))
        if (kind, body) in queue:
            return
        queue.append((kind, body))
        while sum(len(other) for _, other in queue) > MAX_BYTES and len(queue) > 1:
            queue.popleft()

    def take(self) -> list[Kept]:
        """Remove and return all buffered messages, so that the caller can process them again."""
        kept = [(sender, kind, body) for sender, queue in self._kept.items() for kind, body in queue]
        self._kept.clear()
        return kept
