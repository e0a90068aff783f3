"""The interface that an interpreter drives. The node and the joiner both implement it."""

from __future__ import annotations

from typing import Protocol

from mesh.protocol.effects import Effect
from mesh.protocol.events import InEvent
from wire.ids import PeerId
from wire.time import Instant


class Machine(Protocol):
    """A state machine that handles events, returns effects, and reports its next deadline."""

    def handle(self, event: InEvent, now: Instant) -> list[Effect]:
        """Return the effects of `event`."""
        ...

    def tick(self, now: Instant) -> list[Effect]:
        """Return the effects that are due by `now`. This method may be called at any time."""
        ...

    def next_deadline(self) -> Instant | None:
        """Return the time at which `tick` must next be called, or None if no timer is set."""
        ...

    def check_gossip(self, forwarder: PeerId, topic: str, message: bytes) -> bool:
        """Whether a gossip message is authentic and may be relayed.

        Raises RemoteError if it is forged. The interpreter then penalizes the peer that forwarded it.
        """
        ...

    def stop(self, now: Instant) -> list[Effect]:
        """Return the last effects before a clean shutdown."""
        ...

    def clean_mark(self) -> bytes:
        """Return the content of the clean-shutdown marker."""
        ...
